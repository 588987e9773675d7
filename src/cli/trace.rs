//! Implements `outbox trace`, which prints the history, causes and effects of a message, or the messages with an ordering key.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use clap::Args;
use outbox_core::subject;
use outbox_seaorm::admin::{
    EntryKind, Lineage, LocatedMessage, MessageHistory, MessageRef, MessageState, PlacedState,
    SubjectCount,
};
use serde_json::json;

use super::{
    error::CommandError,
    output::{
        Output, format, note,
        text::{Text, bad, command, dim, good, plain, warning},
    },
    selection::Limit,
    session::CommandSession,
};

#[derive(Debug, Args)]
pub(crate) struct SearchFlags {
    /// With `--key`: list only messages on this subject, which can have the wildcards * and >
    #[arg(long, conflicts_with = "id")]
    subject: Option<String>,
    /// With `--key`: list only messages in this state, as the counts name it
    #[arg(long, conflicts_with = "id", value_parser = parse_state)]
    state: Option<MessageState>,
}

fn parse_state(name: &str) -> Result<MessageState, serde_json::Error> {
    serde_json::from_value(json!(name))
}

impl SearchFlags {
    fn admits(&self, message: &LocatedMessage) -> bool {
        let has_subject = |wanted: &str| subject::matches(wanted, &message.subject);
        self.subject.as_deref().is_none_or(has_subject)
            && self.state.is_none_or(|state| state == message.state)
    }
}

pub(crate) async fn by_id(
    session: &CommandSession<'_>,
    id: &MessageRef,
) -> Result<(), CommandError> {
    let CommandSession { admin, out, .. } = session;
    let history = admin.history(id).await?;
    if !history.is_empty() {
        let lineage = match history.message_id {
            Some(id) if history.search_error.is_none() => Some(admin.lineage(id).await?),
            _ => None,
        };
        let mut object = json!(history);
        object["lineage"] = json!(lineage);
        out.json(&object);
        show_history(session, &history);
        let mut gaps = history.gaps.clone();
        if let Some(lineage) = lineage {
            show_lineage(&lineage, out);
            gaps.extend(lineage.gaps);
        }
        gaps.sort();
        gaps.dedup();
        if history.search_error.is_none() {
            note(dim(extent(&gaps)));
        }
    }
    match history.search_error {
        Some(error) => Err(CommandError::new(
            "unknown",
            format!("the streams cannot be searched, so the history is incomplete: {error}"),
        )),
        None if history.is_empty() => Err(CommandError::not_found(format!(
            "message {id} was not found: {}. It can be older than the inbox's retention, or belong to another service",
            extent(&history.gaps)
        ))),
        None => Ok(()),
    }
}

pub(super) fn describe_states(states: &[PlacedState]) -> String {
    match states {
        [] => MessageState::Unknown.to_string(),
        states => PlacedState::describe(states),
    }
}

fn show_history(session: &CommandSession<'_>, history: &MessageHistory) {
    let CommandSession { out, program, .. } = session;
    let fields = [
        ("message", history.message_id.map(plain)),
        ("type", history.event_type.as_ref().map(plain)),
        ("key", history.key.as_ref().map(plain)),
        ("state", Some(plain(describe_states(&history.states)))),
    ];
    out.fields(
        fields
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    for entry in &history.entries {
        let text = match entry.kind {
            EntryKind::Handled | EntryKind::Replaced | EntryKind::Cancelled => good(&entry.text),
            EntryKind::Dead => bad(&entry.text),
            EntryKind::Stuck | EntryKind::Failed => warning(&entry.text),
            _ => plain(&entry.text),
        };
        out.line(dim(format::time(entry.at)) + plain("  ") + text);
        if let Some(link) = &entry.link {
            let next = if entry.kind == EntryKind::Dead {
                "dead replay"
            } else {
                "trace"
            };
            out.line(plain("    ") + command(format!("{program} {next} {link}")));
        }
    }
}

fn show_lineage(lineage: &Lineage, out: &Output) {
    if lineage.earlier_cause.is_some() || !lineage.causes.is_empty() {
        out.line("");
    }
    out.table(
        ["CAUSE", "TIME", "TYPE", "STATE"],
        lineage.causes.iter().map(row),
    );
    if let Some(id) = lineage.earlier_cause {
        out.line(plain(format!("an earlier cause is not listed: {id}")));
    }
    if !lineage.effects.is_empty() {
        out.line("");
        show_counts("EFFECTS", &lineage.totals, out);
    }
    let effects = lineage.effects.iter().map(|effect| {
        let [id, time, kind, location] = row(&effect.message);
        [id, time, kind, plain(effect.caused_by), location]
    });
    out.table(["EFFECT", "TIME", "TYPE", "CAUSED BY", "STATE"], effects);
}

pub(crate) async fn by_key(
    session: &CommandSession<'_>,
    key: &str,
    filter: &SearchFlags,
    limit: &Limit,
) -> Result<(), CommandError> {
    let mut found = session.admin.with_key(key).await?;
    let extent = extent(&found.gaps);
    if found.messages.is_empty() {
        return Err(CommandError::not_found(format!(
            "no message with the key `{key}` was found: {extent}"
        )));
    }
    show_counts("MESSAGES", &SubjectCount::of(&found.messages), session.out);
    found.messages.retain(|message| filter.admits(message));
    found.messages.reverse();
    limit.show(&found.messages, "messages", |messages| {
        session
            .out
            .list(messages, ["ID", "TIME", "TYPE", "STATE"], row);
    });
    note(dim(extent));
    Ok(())
}

/// Prints the counts under this heading, and an empty line.
fn show_counts(heading: &'static str, counts: &[SubjectCount], out: &Output) {
    let rows = counts.iter().map(|count| {
        [
            plain(&count.subject),
            plain(count.state),
            plain(count.count),
        ]
    });
    out.table(["SUBJECT", "STATE", heading], rows);
    out.line("");
}

fn row(message: &LocatedMessage) -> [Text; 4] {
    [
        plain(message.id),
        plain(format::time(message.at)),
        plain(&message.event_type),
        plain(&message.location),
    ]
}

/// Says how far a search has looked.
fn extent(gaps: &[String]) -> String {
    if gaps.is_empty() {
        return "all messages that the outbox, the broker and the dead letters still keep were searched".to_owned();
    }
    gaps.join("; ")
}
