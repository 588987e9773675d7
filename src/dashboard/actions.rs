//! What operators change. There is one way in, so that nothing is changed without its checks.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Extension, Form,
    extract::State,
    response::{IntoResponse, Redirect, Response},
};
use serde::Deserialize;
use tokio::time::timeout;

use super::{
    Desk,
    access::{Role, Visit},
    layout::{address, failed},
};
use crate::{AdminError, Broker, DeadLetterFilter, DeadLetterId, Part, ReplayOptions};

/// How long the browser waits.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
pub(super) struct Change {
    forms: String,
    action: Action,
    what: String,
    #[serde(default)]
    why: String,
    /// The new body of a dead letter.
    #[serde(default)]
    body: String,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Pause,
    Resume,
    Replay,
    Discard,
    Edit,
    PublishNow,
    Cancel,
    /// Lets later messages of its key pass.
    Release,
    ReplayCause,
    ReplayAtOnce,
    StopReplay,
    /// With the time up to which letters were shown.
    DiscardCause,
}

pub(super) async fn act<B: Broker>(
    State(desk): State<Arc<Desk<B>>>,
    Extension(visit): Extension<Visit>,
    Form(change): Form<Change>,
) -> Response {
    if let Some(refusal) = visit.refusal(&change.forms, Role::Repair) {
        return refusal;
    }
    match apply(&desk, &visit.operator.name, &change).await {
        Ok(page) => Redirect::to(&address(&visit.base, page)).into_response(),
        Err(error) => failed(&visit, &error),
    }
}

/// Returns the page to show next.
async fn apply<B: Broker>(
    desk: &Arc<Desk<B>>,
    operator: &str,
    change: &Change,
) -> Result<&'static str, AdminError> {
    let Change {
        action,
        what,
        why,
        body,
        ..
    } = change;
    let (bus, letters) = (&desk.bus, &desk.letters);
    let letter = what.parse::<DeadLetterId>().ok();
    match action {
        Action::Pause | Action::Resume => {
            let part = match what.split_once(' ') {
                Some(("consumer", name)) => Part::Consumer(name.to_owned()),
                Some(("relay", target)) => Part::Relay(target.to_owned()),
                _ => return Ok("/"),
            };
            match action {
                Action::Pause => bus.pause(&part, operator, why).await?,
                _ => bus.resume(&part, operator, why).await?,
            }
        }
        Action::Replay | Action::Discard | Action::Edit | Action::Release => {
            let Some(id) = letter else {
                return Ok("/dead-letters");
            };
            let name = match action {
                Action::Replay => "replay",
                Action::Discard => "discard",
                Action::Edit => "edit",
                _ => "release",
            };
            letters.record(operator, name, id, why).await?;
            match action {
                Action::Replay => drop(letters.replay(id).await?),
                Action::Discard => drop(letters.discard(id).await?),
                Action::Edit => {
                    // Browsers send line breaks as CR LF.
                    let body = body.replace("\r\n", "\n").into_bytes();
                    if let Some(edited) = letters.edit(id, body.into()).await? {
                        letters.replay(edited).await?;
                    }
                }
                _ => drop(letters.release_key(id).await?),
            }
            return Ok("/dead-letters");
        }
        Action::PublishNow | Action::Cancel => {
            let id = what.strip_prefix("outbox:").unwrap_or(what);
            if let Ok(id) = id.parse() {
                if matches!(action, Action::Cancel) {
                    bus.record(operator, "cancel", what, why).await?;
                    bus.cancel(id).await?;
                } else {
                    bus.record(operator, "delay", what, why).await?;
                    bus.reschedule(id, Duration::ZERO).await?;
                }
            }
            return Ok("/held");
        }
        Action::ReplayCause | Action::ReplayAtOnce => {
            let mut options = ReplayOptions::default();
            if matches!(action, Action::ReplayAtOnce) {
                options.trial = 0;
            }
            replay(desk, operator, what, why, &options).await?;
            return Ok("/dead-letters");
        }
        Action::StopReplay => {
            if let Ok(id) = what.parse() {
                letters.stop_replay(id, operator, why).await?;
            }
            return Ok("/dead-letters");
        }
        Action::DiscardCause => {
            if let Some(filter) = seen(what) {
                discard(desk, filter, operator, why).await?;
            }
            return Ok("/dead-letters");
        }
    }
    Ok("/")
}

fn with_cause(cause: &str) -> DeadLetterFilter {
    DeadLetterFilter {
        cause: Some(cause.to_owned()),
        ..DeadLetterFilter::default()
    }
}

/// This process does the work at once. If it ends, another one continues.
async fn replay<B: Broker>(
    desk: &Arc<Desk<B>>,
    operator: &str,
    cause: &str,
    why: &str,
    options: &ReplayOptions,
) -> Result<(), AdminError> {
    let filter = with_cause(cause);
    desk.letters
        .start_replay(&filter, options, operator, why)
        .await?;
    let desk = Arc::clone(desk);
    tokio::spawn(async move {
        if let Err(error) = desk.letters.run_replays().await {
            tracing::warn!(%error, "a replay of dead letters was interrupted; a process with a runtime continues it");
        }
    });
    Ok(())
}

/// Continues if the browser does not wait for the end.
async fn discard<B: Broker>(
    desk: &Arc<Desk<B>>,
    filter: DeadLetterFilter,
    operator: &str,
    why: &str,
) -> Result<(), AdminError> {
    let (desk, operator, why) = (Arc::clone(desk), operator.to_owned(), why.to_owned());
    let discarding = tokio::spawn(async move {
        let discarded = desk.letters.discard_all(&filter, &operator, &why).await;
        if let Err(error) = &discarded {
            tracing::warn!(%error, "dead letters were not discarded; the others are unchanged");
        }
        discarded.map(drop)
    });
    timeout(PATIENCE, discarding)
        .await
        .map_or(Ok(()), |done| done.unwrap_or(Ok(())))
}

/// `what` is a cause, and the microsecond of the last letter that the operator has seen.
fn seen(what: &str) -> Option<DeadLetterFilter> {
    let (cause, until) = what.split_once(' ')?;
    let until = Duration::from_micros(until.parse().ok()?);
    Some(DeadLetterFilter {
        until: Some(SystemTime::UNIX_EPOCH + until),
        ..with_cause(cause)
    })
}
