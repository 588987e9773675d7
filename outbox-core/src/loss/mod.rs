//! Reports the losses of all brokers, and finds those of a broker with streams by comparing two observations.

pub mod expiry;
mod positions;
pub(crate) mod retries;

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use self::positions::Interval;
pub use self::positions::ReadActivity;
use crate::{
    broker::{
        Broker, BrokerError, ConsumerProgress, ConsumerSpec, StreamChange, StreamWindow,
        SubscribingBroker,
    },
    error::BoxError,
    periods::Periods,
    problem::{Problem, ProblemKind},
    store::{Loss, RuntimeStore},
    text::counted,
};

#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    /// Seconds since 1970.
    at: u64,
    windows: Vec<StreamWindow>,
}

/// `None` if the record has no loss.
#[must_use]
pub fn problem(loss: &Loss) -> Option<Problem> {
    let (name, messages) = (&loss.consumer, counted(loss.count, "message"));
    let summary = match loss.count {
        0 => format!("consumer `{name}` may have lost messages"),
        _ => format!("consumer `{name}` has lost at least {messages}"),
    };
    let problem = Problem::new(ProblemKind::MessagesLost, summary)
        .with_error(loss.reason.as_deref()?)
        .with_count((loss.count > 0).then_some(loss.count));
    Some(problem.of_consumer(name).began(loss.at))
}

/// Records what a consumer has lost while it did not read. Its next deliveries would hide where it stood.
pub(crate) async fn record_before_reading(
    store: &impl RuntimeStore,
    broker: &Broker,
    spec: &ConsumerSpec,
) -> Result<(), BoxError> {
    let Some(broker) = store.direct_broker(broker).await? else {
        return Ok(());
    };
    let losses = store.losses().await?;
    let stored = losses.iter().find(|it| it.consumer == spec.name);
    let stored = stored.map(|it| &*it.checkpoint);
    let progress = broker.progress(&spec.name, &spec.subjects).await?;
    if let Some(new) = observe(
        &*broker,
        &spec.name,
        stored,
        progress.as_slice(),
        ReadActivity::Unread,
    )
    .await?
    {
        store.save_checkpoint(stored, &new).await?;
    }
    Ok(())
}

/// Returns the next checkpoint with the loss since the `stored` one. `None` if it is not worth a write.
///
/// Read `stored` before `progress`, so that it is the earlier observation. `has_read` says that a process has read the consumer since.
pub async fn observe(
    broker: &dyn SubscribingBroker,
    consumer: &str,
    stored: Option<&str>,
    progress: &[ConsumerProgress],
    activity: ReadActivity,
) -> Result<Option<Loss>, BrokerError> {
    let last: Checkpoint = serde_json::from_str(stored.unwrap_or("")).unwrap_or_default();
    let at = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let elapsed = Duration::from_secs(at.saturating_sub(last.at) + 1);
    let progress = progress.iter().find(|it| it.name == consumer);
    let present = progress.map_or(&[][..], |it| &it.windows);
    let is_new = |now: &StreamWindow| last.windows.iter().all(|it| it.stream != now.stream);
    let has_new_stream = present.iter().any(is_new);
    let (mut count, mut reason, mut windows) = (0, None, present.to_vec());
    for then in &last.windows {
        let (stream, waiting) = (&then.stream, then.pending + then.ack_pending);
        let now = present.iter().find(|it| it.stream == *stream);
        let end = |it: &StreamWindow| (it.created, it.last_sequence, it.last_stored);
        let change = if now.map(end) == Some(end(then)) {
            StreamChange::Continued
        } else {
            broker.stream_change(then).await?
        };
        let event = match (change, now) {
            (StreamChange::Recreated, _) => "was created again, without its messages",
            (StreamChange::Truncated, _) => "has lost its last messages",
            (StreamChange::Missing, None) if has_new_stream && waiting > 0 => "was deleted",
            (_, Some(now)) => {
                let interval = Interval {
                    then,
                    now,
                    elapsed,
                    activity,
                };
                match interval.lost() {
                    0 if interval.may_have_lost() => {
                        "has deleted messages of unknown subjects that the consumer had not reached"
                    }
                    0 => continue,
                    lost => {
                        count += lost;
                        "has deleted messages before they were handled"
                    }
                }
            }
            // The stream or the durable can come back. Otherwise the consumer has left this stream.
            (change, None) => {
                if present.is_empty() || change == StreamChange::Missing && !has_new_stream {
                    windows.push(then.clone());
                }
                continue;
            }
        };
        reason = Some(format!(
            "stream `{stream}` {event}. At the last count before that, it had {} for the consumer",
            counted(waiting, "message")
        ));
    }
    // The messages of other consumers move the stream, too. One write per period is enough for that, in all processes.
    let backlog = |it: &StreamWindow| (it.generation.clone(), it.pending, it.ack_pending);
    let before = last.windows.iter().map(backlog);
    let is_known = before.eq(windows.iter().map(backlog))
        && (elapsed < Periods::current().consumer_watch || windows == last.windows);
    Ok((reason.is_some() || !is_known).then(|| Loss {
        consumer: consumer.to_owned(),
        checkpoint: serde_json::to_string(&Checkpoint { at, windows }).unwrap_or_default(),
        reason,
        count,
        at: None,
    }))
}
