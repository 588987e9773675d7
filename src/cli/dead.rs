//! `outbox dead`.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal as _, Read as _},
};

use outbox::{
    BoxError, Broker, DeadLetterCause, DeadLetterDetail, DeadLetterFilter, DeadLetterId,
    DeadLetterSummary, DeadLetters, ReplayOptions, SeaOrm,
};
use serde_json::{Value, json};

use crate::{
    Desk,
    arguments::Which,
    operator,
    output::{body, dead_letters, line, moment},
    replays,
};

const PAGE: u32 = 200;

pub(crate) async fn list(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    mut filter: DeadLetterFilter,
) -> Result<(), BoxError> {
    filter.limit = PAGE;
    let mut found = false;
    loop {
        let page = letters.list(&filter).await?;
        if page.is_empty() {
            if !found {
                // Not among the output, which has one line for each.
                eprintln!("no dead letters");
            }
            return Ok(());
        }
        found = true;
        for letter in &page {
            match letter.id {
                DeadLetterId::Outbox(id) => filter.after_outbox = id,
                DeadLetterId::Consumer(number) => filter.after_consumer = number,
                _ => {}
            }
            desk.out.write(|| as_json(letter), || as_text(letter))?;
        }
    }
}

pub(crate) async fn causes(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    filter: &DeadLetterFilter,
) -> Result<(), BoxError> {
    let causes = letters.causes(filter).await?;
    if causes.is_empty() {
        eprintln!("no dead letters");
    }
    for cause in &causes {
        desk.out
            .write(|| cause_as_json(cause), || cause_as_text(cause))?;
    }
    Ok(())
}

fn cause_as_json(cause: &DeadLetterCause) -> Value {
    json!({
        "cause": cause.id,
        "count": cause.count,
        "consumer": cause.consumer,
        "event_type": cause.event_type,
        "reason": cause.reason,
        "error": cause.error,
        "first": moment(cause.first),
        "last": moment(cause.last),
        "example": cause.example.to_string(),
    })
}

fn cause_as_text(cause: &DeadLetterCause) -> String {
    let whose = line(cause.consumer.as_deref().unwrap_or("relay"));
    let what = line(cause.event_type.as_deref().unwrap_or("(unreadable)"));
    format!(
        "{}  {} of {whose}, {what}, {}, from {} to {}\n    {}\n    for example {}",
        cause.id,
        dead_letters(cause.count),
        cause.reason,
        moment(cause.first),
        moment(cause.last),
        cause.error,
        cause.example
    )
}

pub(crate) async fn show(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    id: DeadLetterId,
    payload: bool,
) -> Result<(), BoxError> {
    let letter = letters.show(id).await?.ok_or_else(|| gone(id))?;
    desk.out.write(
        || detail_as_json(&letter, payload),
        || detail_as_text(&letter, payload),
    )?;
    Ok(())
}

pub(crate) async fn replay(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    which: &Which,
    options: &ReplayOptions,
) -> Result<(), BoxError> {
    if which.dry_run {
        return dry_run(desk, letters, which, "replay").await;
    }
    if !which.ids.is_empty() {
        eprintln!("`outbox dead list` shows if a message fails again. It gets a new id then");
        return each(desk, &which.ids, "replayed", async |id| {
            letters
                .record(&operator(), "replay", id, &which.why)
                .await?;
            Ok(letters.replay(id).await?)
        })
        .await;
    }
    match agreed(letters, which, "replay").await? {
        Some(filter) => replays::run(desk, letters, &filter, options, &which.why).await,
        None => Ok(()),
    }
}

/// Lets later messages pass a dead letter that blocks its key.
pub(crate) async fn release(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    id: DeadLetterId,
    why: &str,
) -> Result<(), BoxError> {
    letters.record(&operator(), "release", id, why).await?;
    if !letters.release_key(id).await? {
        return Err(format!("no messages wait for dead letter {id}").into());
    }
    desk.out.write(
        || json!({ "id": id.to_string(), "done": "released" }),
        || format!("later messages pass {id} within some seconds"),
    )?;
    Ok(())
}

/// Replaces the body with the standard input, and replays the letter.
pub(crate) async fn edit(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    id: DeadLetterId,
    why: &str,
) -> Result<(), BoxError> {
    let mut body = Vec::new();
    io::stdin().read_to_end(&mut body)?;
    let subject = id.to_string();
    letters.record(&operator(), "edit", id, why).await?;
    let edited = letters
        .edit(id, body.into())
        .await?
        .ok_or_else(|| gone(id))?;
    letters.replay(edited).await?;
    desk.out.write(
        || json!({ "id": subject, "done": "edited and replayed" }),
        || format!("{subject} edited and replayed"),
    )?;
    Ok(())
}

pub(crate) async fn discard(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    which: &Which,
) -> Result<(), BoxError> {
    if which.dry_run {
        return dry_run(desk, letters, which, "discard").await;
    }
    if !which.ids.is_empty() {
        return each(desk, &which.ids, "discarded", async |id| {
            letters
                .record(&operator(), "discard", id, &which.why)
                .await?;
            Ok(letters.discard(id).await?)
        })
        .await;
    }
    let Some(filter) = agreed(letters, which, "discard").await? else {
        return Ok(());
    };
    let count = letters
        .discard_all(&filter, &operator(), &which.why)
        .await?;
    desk.out.write(
        || json!({ "discarded": count }),
        || format!("{count} discarded"),
    )?;
    Ok(())
}

/// Shows the dead letters that a command would change.
async fn dry_run(
    desk: &Desk,
    letters: &DeadLetters<SeaOrm, impl Broker>,
    which: &Which,
    verb: &str,
) -> Result<(), BoxError> {
    let (mut count, mut missing) = (0, Vec::new());
    if which.ids.is_empty() {
        for cause in letters.causes(&which.filter.letters()).await? {
            eprintln!("{}", cause_as_text(&cause));
            count += cause.count;
        }
    }
    for id in &which.ids {
        match letters.show(*id).await? {
            Some(letter) => {
                eprintln!("{}", as_text(&letter.summary));
                count += 1;
            }
            None => missing.push(*id),
        }
    }
    desk.out.write(
        || json!({ "found": count }),
        || format!("{} to {verb}", dead_letters(count)),
    )?;
    none_missing(&missing)
}

/// Asks whether all dead letters that match are meant. Those that are added after the question do not match. `None` if
/// nothing is to be done.
async fn agreed(
    letters: &DeadLetters<SeaOrm, impl Broker>,
    which: &Which,
    verb: &str,
) -> Result<Option<DeadLetterFilter>, BoxError> {
    let causes = letters.causes(&which.filter.letters()).await?;
    let count: u64 = causes.iter().map(|cause| cause.count).sum();
    if count == 0 {
        eprintln!("no dead letters");
        return Ok(None);
    }
    for cause in &causes {
        eprintln!("{}", cause_as_text(cause));
    }
    if !which.yes && !confirmed(&format!("{verb} {}? [y/N] ", dead_letters(count)))? {
        return Err(
            format!("nothing was done: use `--yes` to {verb} them without a question").into(),
        );
    }
    Ok(Some(DeadLetterFilter {
        until: causes.iter().map(|cause| cause.last).max(),
        ..which.filter.letters()
    }))
}

/// Asks at a terminal. Without one the answer is no.
pub(crate) fn confirmed(question: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    eprint!("{question}");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Does something to each letter; one that is not there does not keep the others from it.
async fn each(
    desk: &Desk,
    ids: &[DeadLetterId],
    done: &str,
    act: impl AsyncFn(DeadLetterId) -> Result<bool, BoxError>,
) -> Result<(), BoxError> {
    let mut missing = Vec::new();
    for id in ids {
        if act(*id).await? {
            desk.out.write(
                || json!({ "id": id.to_string(), "done": done }),
                || format!("{id} {done}"),
            )?;
        } else {
            missing.push(*id);
        }
    }
    none_missing(&missing)
}

fn none_missing(missing: &[DeadLetterId]) -> Result<(), BoxError> {
    match *missing {
        [] => Ok(()),
        [id] => Err(gone(id)),
        [..] => {
            let ids: Vec<String> = missing.iter().map(DeadLetterId::to_string).collect();
            Err(format!("there are no dead letters {} (any more)", ids.join(", ")).into())
        }
    }
}

fn gone(id: DeadLetterId) -> BoxError {
    format!("there is no dead letter {id} (any more)").into()
}

fn as_json(letter: &DeadLetterSummary) -> Value {
    json!({
        "id": letter.id.to_string(),
        "consumer": letter.consumer,
        "cause": letter.cause(),
        "message_id": letter.message_id,
        "event_type": letter.event_type,
        "subject": letter.subject,
        "key": letter.key,
        "reason": letter.reason,
        "error": letter.error,
        "first_error": letter.first_error,
        "attempts": letter.attempts,
        "deliveries": letter.deliveries,
        "replays": letter.replays,
        "first_failed_at": letter.first_failed_at.map(moment),
        "dead_at": moment(letter.dead_at),
        "stream": letter.origin.as_ref().map(|origin| &origin.stream),
        "sequence": letter.origin.as_ref().map(|origin| origin.sequence),
        "size": letter.size,
    })
}

fn as_text(letter: &DeadLetterSummary) -> String {
    let what = letter.event_type.as_deref().unwrap_or("(unreadable)");
    let whose = line(letter.consumer.as_deref().unwrap_or("relay"));
    let id = letter
        .message_id
        .map_or_else(|| "(unreadable)".to_owned(), |id| id.to_string());
    let key = letter
        .key
        .as_deref()
        .map(|key| format!(", key {key}"))
        .unwrap_or_default();
    format!(
        "{}  {whose}, {}, {}  {what}\n    message {id}{key}\n    {}",
        letter.id,
        letter.reason,
        moment(letter.dead_at),
        letter.error
    )
}

fn detail_as_json(letter: &DeadLetterDetail, payload: bool) -> Value {
    let mut json = as_json(&letter.summary);
    json["headers"] = letter
        .headers
        .iter()
        .map(|(name, value)| json!([name, value]))
        .collect();
    if payload {
        json["payload"] = json!(String::from_utf8_lossy(&letter.payload));
    }
    json
}

fn detail_as_text(letter: &DeadLetterDetail, payload: bool) -> String {
    let DeadLetterDetail {
        summary, headers, ..
    } = letter;
    let mut text = String::new();
    let mut put = |name: &str, value: &str| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name:<14}{value}");
    };
    put("id", &summary.id.to_string());
    put(
        "of",
        &line(summary.consumer.as_deref().unwrap_or("the relay")),
    );
    put("reason", &summary.reason);
    put("error", &summary.error);
    if let Some(first) = summary
        .first_error
        .as_ref()
        .filter(|first| **first != summary.error)
    {
        put("first error", first);
    }
    put("attempts", &summary.attempts.to_string());
    if let Some(deliveries) = summary.deliveries {
        put("deliveries", &deliveries.to_string());
    }
    put("replays", &summary.replays.to_string());
    if let Some(first) = summary.first_failed_at {
        put("failed first", &moment(first));
    }
    put("dead since", &moment(summary.dead_at));
    if let Some(origin) = &summary.origin {
        let place = format!("{} {}", line(&origin.stream), origin.sequence);
        put("stored as", &place);
    }
    put("subject", &summary.subject);
    if let Some(key) = &summary.key {
        put("key", key);
    }
    put("size", &format!("{} bytes", summary.size));
    for (name, value) in headers.iter() {
        put("header", &format!("{}: {}", line(name), line(value)));
    }
    if payload {
        let _ = write!(text, "\n{}", body(&letter.payload));
    } else {
        text.push_str("(--payload shows the body, which may hold personal data)");
    }
    text
}
