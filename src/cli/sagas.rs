//! Implements `outbox sagas`, which counts and lists the open sagas, and shows one saga.

use outbox_core::store::Backlog;
use serde_json::json;

use super::{
    error::CommandError,
    output::{
        Output, format, note,
        text::{dim, optional, plain},
    },
    selection::Limit,
    session::{CommandSession, operator},
    show::Detail,
};
use crate::admin::{MessageState, SagaDetails, SagaRef, SagaSummary};

pub(crate) async fn count(session: &CommandSession<'_>) -> Result<(), CommandError> {
    let counts = session.admin.saga_counts().await?;
    session
        .out
        .list(&counts, ["SAGA", "OPEN", "OLDEST"], |open| {
            [
                plain(&open.name),
                match open.count {
                    count @ Backlog::COUNT_LIMIT.. => plain(format!("{count}+")),
                    count => plain(count),
                },
                plain(format::duration(open.oldest)),
            ]
        });
    if counts.is_empty() {
        note("no open sagas");
    }
    Ok(())
}

pub(crate) async fn list(
    session: &CommandSession<'_>,
    name: Option<&str>,
    limit: &Limit,
) -> Result<(), CommandError> {
    let sagas = session.admin.open_sagas(name, limit.to_read()).await?;
    limit.show(&sagas, "open sagas", |sagas| {
        let header = [
            "SAGA",
            "KEY",
            "STARTED",
            "LAST MESSAGE",
            "HANDLED",
            "OPEN STEPS",
            "NEXT DEADLINE",
        ];
        session.out.list(sagas, header, |saga: &SagaSummary| {
            let last = saga.last_message.as_ref();
            [
                plain(&saga.name),
                plain(&saga.key),
                plain(format::relative(saga.started_at)),
                optional(last.map(|message| &message.event_type)),
                optional(last.map(|message| format::relative(message.at))),
                plain(saga.open_steps),
                optional(
                    saga.next_deadline()
                        .map(format::relative)
                        .or_else(|| saga.deadlines.first().map(|_| "cancelled".to_owned())),
                ),
            ]
        });
    });
    Ok(())
}

pub(crate) async fn show(
    session: &CommandSession<'_>,
    saga: &SagaRef,
    detail: Detail,
) -> Result<(), CommandError> {
    let CommandSession {
        admin,
        out,
        program,
        ..
    } = session;
    let details = admin.saga(saga).await?.ok_or_else(|| {
        CommandError::not_found(format!("{saga} has not started, or was pruned"))
            .suggest(format!("{program} sagas list"))
    })?;
    print_details(&details, out);
    let mut object = json!(details);
    if detail == Detail::Summary {
        note(dim(
            "`--state` shows the state, which can contain personal data",
        ));
    } else if let Some(state) = admin.saga_state(saga, &operator()).await? {
        object["state"] = json!(String::from_utf8_lossy(&state));
        out.line("");
        out.payload(&state);
    }
    out.json(&object);
    note(dim(
        "`trace --key` also lists the messages of a key that wait or are dead",
    ));
    Ok(())
}

fn print_details(details: &SagaDetails, out: &Output) {
    let saga = &details.summary;
    let status = match saga.ended_at {
        None => "open".to_owned(),
        Some(at) if details.is_erased => format!("ended at {}, erased", format::time(at)),
        Some(at) => format!("ended at {}", format::time(at)),
    };
    let fields = [
        ("saga", plain(&saga.name)),
        ("key", plain(&saga.key)),
        ("status", plain(status)),
        ("started", plain(format::time(saga.started_at))),
    ];
    let deadlines = saga.deadlines.iter().map(|deadline| {
        let text = format!(
            "{} {}, message {}",
            deadline.event_type,
            match deadline.state {
                Some(state) if state != MessageState::Scheduled => format!("is {state}"),
                _ => format::relative(deadline.due_at),
            },
            deadline.message_id
        );
        ("deadline", plain(text))
    });
    let steps = details.waits_for.iter().map(|steps| {
        let text = format!(
            "{} {}, the first sent {}{}",
            format::count(steps.count, "step"),
            steps.event_type,
            format::relative(steps.since),
            steps
                .oldest
                .map(|id| format!(" as message {id}"))
                .unwrap_or_default()
        );
        ("waits for", plain(text))
    });
    let unanswered = details.unanswered_requests;
    let requests =
        (unanswered > 0).then(|| ("must answer", plain(format::count(unanswered, "request"))));
    out.fields(
        fields
            .into_iter()
            .chain(deadlines)
            .chain(steps)
            .chain(requests),
    );
    out.line("");
    let rows = details.messages.iter().map(|message| {
        [
            plain(format::time(message.at)),
            plain(message.message_id),
            plain(&message.event_type),
            plain(&message.consumer),
            plain(message.effect.describe()),
            plain(message.describe_sent()),
        ]
    });
    out.table(
        ["TIME", "MESSAGE", "TYPE", "CONSUMER", "EFFECT", "SENT"],
        rows,
    );
    if details.omitted_messages > 0 {
        let omitted = format::count(details.omitted_messages, "message");
        note(dim(format!(
            "{omitted} after the first one are no longer listed"
        )));
    }
}
