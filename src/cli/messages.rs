//! Implements `outbox messages`, which lists the waiting, retrying, running, blocked or scheduled messages.

use outbox_seaorm::admin::{MessageState, PendingMessage};

use super::{
    error::CommandError,
    output::{
        Output, format, note,
        text::{Text, bad, optional, plain},
    },
    selection::{FilterFlags, Limit},
    session::CommandSession,
};

pub(crate) async fn list(
    session: &CommandSession<'_>,
    state: MessageState,
    filter: &FilterFlags,
    limit: &Limit,
) -> Result<(), CommandError> {
    let found = session
        .admin
        .search_messages(state, &filter.page(limit))
        .await?;
    found.gaps.iter().for_each(|gap| note(plain(gap)));
    let plural = match found.gaps.as_slice() {
        [] => format!("{state} messages"),
        _ => format!("{state} messages among the searched ones"),
    };
    limit.show(&found.messages, &plural, |messages| {
        messages
            .iter()
            .for_each(|message| session.out.json(message));
        show_table(state, messages, session.out);
    });
    Ok(())
}

pub(crate) fn show_table(state: MessageState, messages: &[PendingMessage], out: &Output) {
    let rows = messages.iter().map(|message| {
        let identity = [
            plain(&message.id),
            plain(&message.event_type),
            optional(message.key.as_ref()),
        ];
        (identity, message)
    });
    let since = |message: &PendingMessage| plain(format::relative(message.since));
    match state {
        MessageState::Retrying => out.table(
            ["ID", "TYPE", "KEY", "ATTEMPTS", "NEXT ATTEMPT", "ERROR"],
            rows.map(|([id, kind, key], message)| {
                [
                    id,
                    kind,
                    key,
                    attempts(message),
                    due(message),
                    optional(message.error.as_ref()),
                ]
            }),
        ),
        MessageState::Running => out.table(
            ["ID", "TYPE", "KEY", "STARTED", "PROGRESS", "PROCESS"],
            rows.map(|([id, kind, key], message)| {
                [
                    id,
                    kind,
                    key,
                    since(message),
                    optional(progress(message)),
                    optional(message.process.as_ref()),
                ]
            }),
        ),
        MessageState::Blocked => out.table(
            ["ID", "TYPE", "KEY", "SINCE", "WAITS FOR"],
            rows.map(|([id, kind, key], message)| {
                [id, kind, key, since(message), blocker(message)]
            }),
        ),
        MessageState::Scheduled => out.table(
            ["ID", "TYPE", "KEY", "NAME", "DUE", "AT"],
            rows.map(|([id, kind, key], message)| {
                [
                    id,
                    kind,
                    key,
                    optional(message.name.as_ref()),
                    due(message),
                    optional(message.next_attempt_at.map(format::time)),
                ]
            }),
        ),
        _ => out.table(
            ["ID", "TYPE", "KEY", "SINCE"],
            rows.map(|([id, kind, key], message)| [id, kind, key, since(message)]),
        ),
    }
}

pub(crate) fn attempts(message: &PendingMessage) -> Text {
    match message.max_attempts {
        Some(most) => plain(format!("{} of {most}", message.attempts)),
        None => plain(message.attempts),
    }
}

pub(crate) fn progress(message: &PendingMessage) -> Option<String> {
    let progress = message.progress?;
    Some(format!(
        "checkpoint {}, {}",
        progress.checkpoints,
        format::relative(progress.saved_at)
    ))
}

pub(crate) fn due(message: &PendingMessage) -> Text {
    let ahead = message.next_attempt_at.filter(|at| at.elapsed().is_err());
    plain(ahead.map_or_else(|| "now".to_owned(), format::relative))
}

pub(crate) fn blocker(message: &PendingMessage) -> Text {
    match &message.blocked_by {
        Some(first) if first.is_dead => bad(format!("dead letter {}", first.id)),
        Some(first) => plain(&first.id),
        None if message.consumer.is_some() => plain("a free slot of its key or tenant"),
        None => plain("its stream, or the relay"),
    }
}
