//! Runs every change in the same steps: make the plan, show it, ask the operator, apply the plan, and report the
//! result.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use clap::Args;
use outbox_seaorm::admin::{Action, Outcome, Plan};
use serde::Serialize;

use super::{
    dead,
    error::CommandError,
    output::{
        Output, confirm, format,
        progress::ProgressReporter,
        text::{bold, dim, optional, plain, warning},
    },
    session::{CommandSession, operator},
};

/// The number of messages that are listed before a question. A dry run lists all messages.
const LISTED: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct ChangeFlags {
    /// The reason, for the audit log
    #[arg(long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct DryRun<'a> {
    question: String,
    #[serde(flatten)]
    plan: &'a Plan,
}

/// Plans and applies `action`. Returns `None` for a dry run, which changes nothing.
pub(crate) async fn run(
    session: &CommandSession<'_>,
    action: Action,
    options: &ChangeFlags,
) -> Result<Option<Outcome>, CommandError> {
    let CommandSession { admin, out, .. } = session;
    if matches!(action, Action::PrepareCopy) {
        crate::cli::output::note("waiting up to 25 s, to see whether a process uses this database");
    }
    let plan = admin.plan(action).await?;
    let question = plan.question();
    if options.dry_run {
        show(&plan, usize::MAX, out);
        out.line(bold(&question) + plain(": a dry run, nothing was changed"));
        out.json(&DryRun {
            question,
            plan: &plan,
        });
        return check_missing(session, &plan).map(|()| None);
    }
    // Unlike in a dry run, the plan is not the command's result: it only explains the question that follows. So the
    // plan goes to the standard error, and the standard output has only the result.
    show(&plan, LISTED, &Output::stderr());
    if plan.needs_confirmation() && !options.yes && !confirm(&format!("{question}?"))? {
        let message = format!("nothing was changed. {question}? Confirm with `--yes`");
        return Err(CommandError::new("not-confirmed", message));
    }
    let mut progress = ProgressReporter::new(0, plan.messages().len() as u64);
    let report = |done| progress.update(done as u64);
    let outcome = admin
        .apply_with_progress(&plan, &operator(), &options.reason, report)
        .await?;
    out.json(&outcome);
    out.line(outcome.summary.as_str());
    check_missing(session, &plan)?;
    if outcome.changed.is_empty() && !outcome.skipped.is_empty() {
        return Err(CommandError::not_found(
            "nothing was changed: the messages have changed their state meanwhile",
        ));
    }
    Ok(Some(outcome))
}

fn show(plan: &Plan, most: usize, out: &Output) {
    let messages = plan.messages();
    let rows = messages.iter().take(most).map(|message| {
        [
            plain(&message.id),
            plain(message.state),
            optional(message.consumer.as_ref()),
            optional(message.event_type.as_ref()),
            optional(message.key.as_ref()),
        ]
    });
    out.table(["ID", "STATE", "CONSUMER", "TYPE", "KEY"], rows);
    if messages.len() > most {
        let more = format::count((messages.len() - most) as u64, "more message");
        out.line(dim(format!("and {more}: `--dry-run` lists all")));
    }
    if let Some(filter) = plan.filter() {
        out.line(dim("filter: ") + plain(filter));
    }
    let counts = plan.counts().into_iter().map(|count| {
        [
            plain(count.state),
            optional(count.tenant),
            plain(count.count),
        ]
    });
    out.table(["STATE", "TENANT", "MESSAGES"], counts);
    dead::show_causes(plan.causes(), out);
    for text in plan.warnings() {
        out.line(warning("warning") + plain(format!(": {text}")));
    }
}

/// Fails if the operator has given ids that the plan did not find.
fn check_missing(session: &CommandSession<'_>, plan: &Plan) -> Result<(), CommandError> {
    let Some(first) = plan.missing().first() else {
        return Ok(());
    };
    let ids = format::names(plan.missing().iter().map(ToString::to_string));
    let message = format!(
        "`{}` does not apply to {ids}: not found, or in another state",
        plan.action().name()
    );
    Err(CommandError::not_found(message).suggest(format!("{} trace {first}", session.program)))
}
