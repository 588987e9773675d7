//! This module reports the messages that a broker has lost before their consumer handled them.
//!
//! A broker with streams does not announce a loss. So [`observe`] compares each observation of a consumer with the
//! previous one, which the database keeps as a baseline.

pub mod expiry;
mod positions;
mod repair;
pub(crate) mod retries;

use std::time::Duration;

pub use self::positions::ReadActivity;
use self::{positions::Interval, repair::Repair};
use crate::{
    broker::{
        Broker, BrokerError, ConsumerProgress, ConsumerSpec, StreamChange, StreamWindow,
        SubscribingBroker,
    },
    error::BoxError,
    periods::Periods,
    position::baseline::{self, Baseline},
    problem::{Problem, ProblemKind},
    store::{Loss, RuntimeStore},
    text::counted,
};

/// Returns the problem that reports a recorded loss, or `None` if the record has no loss.
#[must_use]
pub fn problem(loss: &Loss) -> Option<Problem> {
    let name = &loss.consumer;
    let messages = counted(loss.count, "message");
    let summary = match loss.count {
        0 => format!("consumer `{name}` may have lost messages"),
        _ => format!("consumer `{name}` has lost at least {messages}"),
    };
    let problem = Problem::new(ProblemKind::MessagesLost, summary)
        .with_error(loss.reason.as_deref()?)
        .with_count((loss.count > 0).then_some(loss.count));
    Some(problem.of_consumer(name).began(loss.at))
}

/// Records what a consumer has lost while no process read it. Call this function before the consumer reads again,
/// because new deliveries would hide its old position.
pub(crate) async fn record_before_reading(
    store: &impl RuntimeStore,
    broker: &Broker,
    spec: &ConsumerSpec,
) -> Result<(), BoxError> {
    let Some(broker) = store.direct_broker(broker).await? else {
        return Ok(());
    };
    let row = store.loss(&spec.name).await?;
    let record = row.as_ref();
    let stored = record.map(|loss| &*loss.checkpoint);
    let progress = broker.progress(&spec.name, &spec.subjects).await?;
    if let Some(new) = observe(
        &*broker,
        &spec.name,
        record,
        progress.as_slice(),
        ReadActivity::Unread,
    )
    .await?
    {
        store.save_checkpoint(stored, &new).await?;
    }
    Ok(())
}

/// Compares the consumer's `progress` with `stored`, the baseline of the previous observation. Returns the record to
/// save, which has the next baseline and any loss since `stored`. Returns `None` if there is no loss, and too little
/// has changed to justify a write.
///
/// Read `stored` from the database before you ask the broker for `progress`, so that `stored` is the earlier
/// observation.
pub async fn observe(
    broker: &dyn SubscribingBroker,
    consumer: &str,
    stored: Option<&Loss>,
    progress: &[ConsumerProgress],
    activity: ReadActivity,
) -> Result<Option<Loss>, BrokerError> {
    let mut last = Baseline::of(stored);
    let at = baseline::now();
    let elapsed = Duration::from_secs(at.saturating_sub(last.at) + 1);
    let own_progress = progress.iter().find(|progress| progress.name == consumer);
    let present = own_progress.map_or(&[][..], |progress| &progress.windows);
    let is_new = |now: &StreamWindow| last.windows.iter().all(|then| then.stream != now.stream);
    let comparison = WindowComparison {
        present,
        has_new_stream: present.iter().any(is_new),
        elapsed,
        activity,
    };

    let mut count = 0;
    let mut reason = None;
    let mut windows = present.to_vec();
    let mut truncated = Vec::new();
    for then in &last.windows {
        match comparison.compare(broker, then).await? {
            StreamVerdict::NoLoss => {}
            StreamVerdict::Undecided => windows.push(then.clone()),
            StreamVerdict::Lost { at_least, event } => {
                count += at_least;
                reason = Some(describe(then, event));
            }
            StreamVerdict::Truncated { event } => {
                truncated.push((then.clone(), describe(then, event)))
            }
        }
    }
    let repair = Repair::of(broker, stored, last.repairable.take(), truncated).await?;
    let repairable = repair.open.filter(|_| reason.is_none());
    let repaired = repair.repaired;
    let reason = reason.or(repair.new_reason);

    // The messages of other consumers change the stream's sequences, too. To limit writes, such a change is saved only
    // once per `Periods::consumer_watch`, across all processes. A change of the consumer's own backlog is written at
    // once.
    let backlog = |window: &StreamWindow| {
        (
            window.generation.clone(),
            window.pending,
            window.ack_pending,
        )
    };
    let has_same_backlog = last
        .windows
        .iter()
        .map(backlog)
        .eq(windows.iter().map(backlog));
    let is_up_to_date = has_same_backlog
        && (elapsed < Periods::current().consumer_watch || windows == last.windows);
    if reason.is_none() && repaired.is_none() && is_up_to_date {
        return Ok(None);
    }
    last.at = at;
    last.windows = windows;
    last.repairable = repairable;
    Ok(Some(Loss {
        consumer: consumer.to_owned(),
        checkpoint: last.to_json(),
        reason,
        count,
        repaired,
        ..Loss::default()
    }))
}

fn describe(then: &StreamWindow, event: &str) -> String {
    format!(
        "stream `{}` {event}. At the last count before that, it had {} for the consumer",
        then.stream,
        counted(then.pending + then.ack_pending, "message")
    )
}

/// The current observation of a consumer's streams. Each stream's earlier observation in the stored baseline is
/// compared with it.
struct WindowComparison<'a> {
    present: &'a [StreamWindow],
    /// Whether the consumer now reads a stream that the baseline does not have.
    has_new_stream: bool,
    elapsed: Duration,
    activity: ReadActivity,
}

/// The result of the comparison for one stream.
enum StreamVerdict {
    /// The stream has lost nothing, or the consumer no longer reads this stream.
    NoLoss,
    /// The stream or the durable consumer is missing, and can come back. The next baseline keeps the stream's old
    /// observation, so that the comparison can be repeated.
    Undecided,
    /// The stream has lost messages, or may have. `event` continues a sentence that begins with the stream's name.
    Lost { at_least: u64, event: &'static str },
    /// The stream has lost its last messages, which relays can publish again.
    Truncated { event: &'static str },
}

impl WindowComparison<'_> {
    /// Compares the baseline's window `then` with the present state of its stream.
    async fn compare(
        &self,
        broker: &dyn SubscribingBroker,
        then: &StreamWindow,
    ) -> Result<StreamVerdict, BrokerError> {
        let now = self.present.iter().find(|now| now.stream == then.stream);
        let change = if now.is_some_and(|now| now.ends_like(then)) {
            StreamChange::Continued
        } else {
            broker.stream_change(then).await?
        };
        Ok(self.verdict(then, now, change))
    }

    fn verdict(
        &self,
        then: &StreamWindow,
        now: Option<&StreamWindow>,
        change: StreamChange,
    ) -> StreamVerdict {
        let uncounted_loss = |event| StreamVerdict::Lost { at_least: 0, event };
        let had_backlog = then.pending + then.ack_pending > 0;
        match (change, now) {
            (StreamChange::Recreated, _) => StreamVerdict::Truncated {
                event: "was created again, without its messages",
            },
            (StreamChange::Truncated, _) => StreamVerdict::Truncated {
                event: "has lost its last messages",
            },
            (StreamChange::Missing, None) if self.has_new_stream && had_backlog => {
                uncounted_loss("was deleted")
            }
            (_, Some(now)) => {
                let interval = Interval {
                    then,
                    now,
                    elapsed: self.elapsed,
                    activity: self.activity,
                };
                match interval.lost() {
                    0 if interval.may_have_lost() => uncounted_loss(
                        "has deleted messages of unknown subjects that the consumer had not reached",
                    ),
                    0 => StreamVerdict::NoLoss,
                    at_least => StreamVerdict::Lost {
                        at_least,
                        event: "has deleted messages before they were handled",
                    },
                }
            }
            (_, None) if self.present.is_empty() => StreamVerdict::Undecided,
            (StreamChange::Missing, None) if !self.has_new_stream => StreamVerdict::Undecided,
            (_, None) => StreamVerdict::NoLoss,
        }
    }
}
