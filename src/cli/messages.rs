//! `outbox messages`.

use outbox_seaorm::admin::{MessageState, PendingMessage};

use super::{
    error::Error,
    output::{
        Output, format,
        text::{Text, bad, optional, plain},
    },
    selection::{Filter, Limit},
    session::Session,
};

pub(crate) async fn list(
    session: &Session<'_>,
    state: MessageState,
    filter: &Filter,
    limit: &Limit,
) -> Result<(), Error> {
    let messages = session.admin.messages(state, &filter.page(limit)).await?;
    limit.show(&messages, &format!("{state} messages"), |messages| {
        messages
            .iter()
            .for_each(|message| session.out.json(message));
        show_table(state, messages, session.out);
    });
    Ok(())
}

pub(crate) fn show_table(state: MessageState, messages: &[PendingMessage], out: &Output) {
    let rows = messages.iter().map(|it| {
        (
            plain(&it.id),
            plain(&it.event_type),
            optional(it.key.as_ref()),
            it,
        )
    });
    let since = |message: &PendingMessage| plain(format::relative(message.since));
    match state {
        MessageState::Retrying => out.table(
            ["ID", "TYPE", "KEY", "ATTEMPTS", "NEXT ATTEMPT", "ERROR"],
            rows.map(|(id, kind, key, it)| {
                [
                    id,
                    kind,
                    key,
                    attempts(it),
                    due(it),
                    optional(it.error.as_ref()),
                ]
            }),
        ),
        MessageState::Running => out.table(
            ["ID", "TYPE", "KEY", "STARTED", "PROCESS"],
            rows.map(|(id, kind, key, it)| {
                [id, kind, key, since(it), optional(it.process.as_ref())]
            }),
        ),
        MessageState::Blocked => out.table(
            ["ID", "TYPE", "KEY", "SINCE", "WAITS FOR"],
            rows.map(|(id, kind, key, it)| [id, kind, key, since(it), blocker(it)]),
        ),
        MessageState::Scheduled => out.table(
            ["ID", "TYPE", "KEY", "NAME", "DUE", "AT"],
            rows.map(|(id, kind, key, it)| {
                [
                    id,
                    kind,
                    key,
                    optional(it.name.as_ref()),
                    due(it),
                    optional(it.next_attempt_at.map(format::time)),
                ]
            }),
        ),
        _ => out.table(
            ["ID", "TYPE", "KEY"],
            rows.map(|(id, kind, key, _)| [id, kind, key]),
        ),
    }
}

pub(crate) fn attempts(message: &PendingMessage) -> Text {
    match message.max_attempts {
        Some(most) => plain(format!("{} of {most}", message.attempts)),
        None => plain(message.attempts),
    }
}

pub(crate) fn due(message: &PendingMessage) -> Text {
    let ahead = message.next_attempt_at.filter(|at| at.elapsed().is_err());
    plain(ahead.map_or_else(|| "now".to_owned(), format::relative))
}

pub(crate) fn blocker(message: &PendingMessage) -> Text {
    match &message.blocked_by {
        Some(first) if first.is_dead => bad(format!("dead letter {}", first.id)),
        Some(first) => plain(&first.id),
        None => plain("its stream, or the relay"),
    }
}
