//! Implements `outbox show`, which prints the details of one message.

use outbox_seaorm::admin::{
    DeadLetterSummary, MessageHistory, MessageRef, MessageState, PendingMessage,
};
use serde_json::{Value, json};

use super::{
    dead,
    error::CommandError,
    messages,
    output::{
        Output, format, note,
        text::{Text, dim, plain},
    },
    session::{CommandSession, operator},
    trace,
};

/// The amount of a message or a saga that a command prints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Summary,
    /// The summary is followed by the headers and the payload, or by the state. The audit log records that read.
    Payload,
}

pub(crate) async fn run(
    session: &CommandSession<'_>,
    id: &MessageRef,
    detail: Detail,
) -> Result<(), CommandError> {
    let out = session.out;
    let history = find(session, id).await?;
    if history.states.is_empty() && detail == Detail::Summary {
        let error = CommandError::not_found(format!("the state of {id} is unknown"));
        return Err(error.suggest(format!("{} trace {id}", session.program)));
    }
    if history.dead_letters.is_empty() && history.discarded.is_empty() && history.pending.is_empty()
    {
        let fields = [
            ("message", history.message_id.map(plain)),
            (
                "state",
                Some(plain(trace::describe_states(&history.states))),
            ),
            ("type", history.event_type.as_ref().map(plain)),
            ("key", history.key.as_ref().map(plain)),
        ];
        show_known(fields, out);
    }

    for letter in &history.dead_letters {
        show_dead_letter(letter, "dead", out);
    }
    for message in &history.discarded {
        let state = format!(
            "{} by {}, restorable until {}",
            message.state,
            message.operator,
            format::time(message.expires_at)
        );
        show_dead_letter(&message.dead_letter, &state, out);
    }
    for message in &history.pending {
        show_pending(message, out);
    }
    let object = json!({
        "states": history.states,
        "dead_letters": history.dead_letters.iter().map(dead::to_json).collect::<Vec<_>>(),
        "discarded": history.discarded,
        "pending": history.pending,
    });
    if detail == Detail::Payload {
        return show_content(session, id, object).await;
    }
    out.json(&object);
    note(dim(
        "`--payload` shows the headers and the payload, which can contain personal data",
    ));
    Ok(())
}

/// Reads the message's history. Each consumer has its own copy of a message, and `id` can name one consumer's copy, so
/// the other copies are removed.
async fn find(
    session: &CommandSession<'_>,
    id: &MessageRef,
) -> Result<MessageHistory, CommandError> {
    let mut history = session.admin.history(id).await?;
    // The history has the message's copies for all consumers.
    let is_meant = |own: MessageRef, consumer: &Option<String>| match id {
        MessageRef::Message { consumer: only, .. } => only.is_none() || only == consumer,
        _ => own == *id,
    };
    if let MessageRef::Message {
        consumer: only @ Some(_),
        ..
    } = id
    {
        history
            .states
            .retain(|placed| placed.consumer.is_none() || placed.consumer == *only);
    }
    history
        .dead_letters
        .retain(|letter| is_meant(letter.id.into(), &letter.consumer));
    history
        .discarded
        .retain(|message| is_meant(message.dead_letter.id.into(), &message.dead_letter.consumer));
    history
        .pending
        .retain(|message| is_meant(message.id.clone(), &message.consumer));
    Ok(history)
}

/// Prints the headers and the payload. With `--json`, adds them to `object`, and prints that object.
async fn show_content(
    session: &CommandSession<'_>,
    id: &MessageRef,
    mut object: Value,
) -> Result<(), CommandError> {
    let CommandSession { admin, out, .. } = session;
    let content = admin.open(id, &operator()).await?.ok_or_else(|| {
        let message = format!(
            "no copy of {id} was found: the broker no longer keeps it or cannot be searched, it was erased, or it \
             belongs to other services"
        );
        CommandError::not_found(message).suggest(format!("{} trace {id}", session.program))
    })?;
    object["headers"] = json!(content.headers.iter().collect::<Vec<_>>());
    object["checkpoints"] = json!(content.checkpoints);
    object["payload"] = json!(String::from_utf8_lossy(&content.payload));
    let digits = content
        .text()
        .is_none()
        .then(|| hex::encode(&content.payload));
    if let Some(digits) = &digits {
        object["payload_hex"] = json!(digits);
    }
    out.json(&object);
    out.fields(
        content
            .headers
            .iter()
            .map(|(name, value)| (name, plain(value))),
    );
    out.line("");
    for (consumer, json) in &content.checkpoints {
        out.line(dim(format!("checkpoint in {consumer}: ")) + plain(json));
    }
    match digits {
        Some(digits) => {
            note(dim(
                "the payload is binary; these are its bytes as hexadecimal digits",
            ));
            out.line(digits.as_str());
        }
        None => out.payload(&content.payload),
    }
    Ok(())
}

fn show_dead_letter(letter: &DeadLetterSummary, state: &str, out: &Output) {
    let origin = letter.origin.as_ref();
    let fields = [
        ("id", Some(plain(letter.id))),
        ("state", Some(plain(state))),
        ("message", letter.message_id.map(plain)),
        ("consumer", letter.consumer.as_ref().map(plain)),
        ("target", letter.target.as_ref().map(plain)),
        ("type", letter.event_type.as_ref().map(plain)),
        ("subject", Some(plain(&letter.subject))),
        ("key", letter.key.as_ref().map(plain)),
        ("cause", Some(plain(letter.cause()))),
        ("reason", Some(plain(&letter.reason))),
        ("error", Some(plain(&letter.error))),
        ("first error", letter.first_error.as_ref().map(plain)),
        ("attempts", Some(plain(letter.attempts))),
        ("deliveries", letter.deliveries.map(plain)),
        ("replays", Some(plain(letter.replays))),
        ("announced by", letter.announcement.map(plain)),
        (
            "first failure",
            letter.first_failed_at.map(format::time).map(plain),
        ),
        ("dead since", Some(plain(format::time(letter.dead_at)))),
        (
            "stored as",
            origin.map(|position| plain(format!("{} {}", position.stream, position.sequence))),
        ),
        (
            "size",
            Some(plain(format::count(letter.size as u64, "byte"))),
        ),
    ];
    show_known(fields, out);
}

fn show_pending(message: &PendingMessage, out: &Output) {
    let is_blocked = message.state == MessageState::Blocked;
    let fields = [
        ("id", Some(plain(&message.id))),
        ("state", Some(plain(message.state))),
        ("since", Some(plain(format::time(message.since)))),
        ("message", Some(plain(message.message_id))),
        ("consumer", message.consumer.as_ref().map(plain)),
        ("target", message.target.as_ref().map(plain)),
        ("type", Some(plain(&message.event_type))),
        ("key", message.key.as_ref().map(plain)),
        ("name", message.name.as_ref().map(plain)),
        ("error", message.error.as_ref().map(plain)),
        ("attempts", Some(messages::attempts(message))),
        (
            "due",
            message.next_attempt_at.map(|_| messages::due(message)),
        ),
        ("waits for", is_blocked.then(|| messages::blocker(message))),
        ("progress", messages::progress(message).map(plain)),
        ("process", message.process.as_ref().map(plain)),
    ];
    show_known(fields, out);
}

/// Prints the fields that have a value, and an empty line.
fn show_known<const N: usize>(fields: [(&str, Option<Text>); N], out: &Output) {
    out.fields(
        fields
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    out.line("");
}
