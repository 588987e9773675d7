//! Returns the events that the broker has lost to the outbox, so that the relay publishes them again.
//!
//! A broker can lose messages that it has confirmed, for example in a power failure. So a relay can keep confirmed events
//! for some minutes. Each new engine searches each stream for its first lost event. That event and all later kept events
//! of the stream return to the outbox under their old numbers. When `loss_check` notices a loss, a new engine starts.

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::loss_check::LossCheck;
use crate::{
    broker::Confirmed,
    error::StoreError,
    problem::Problem,
    store::{Lease, RelayStore},
    text::counted,
};

/// The most events that return to the outbox in one transaction.
const ROWS_PER_TRANSACTION: u32 = 1000;

/// Moves the events that the broker has lost back into the outbox, and renews the lease. Returns the time of the renewal.
///
/// Also gives `check` the last confirmed message of each stream. If a stream does not answer now, `check` can thus
/// notice its loss later.
pub(super) async fn restore_lost_events<S: RelayStore>(
    store: &S,
    check: &LossCheck,
    lease: &Lease,
) -> Result<Instant, StoreError> {
    let streams = store.kept_streams(&lease.target).await?;
    let searches = streams
        .iter()
        .map(|stream| first_lost(store, check, lease, stream));
    let found = try_join_all(searches).await?;
    for (stream, first) in streams.into_iter().zip(found) {
        if let Some(first) = first {
            let events = restore_from(store, check, lease, &stream, first).await?;
            tracing::warn!(
                target_name = %lease.target, stream, events,
                "the stream has lost events that it had confirmed; they are published again"
            );
            let lost = counted(events, "event");
            let summary =
                format!("stream `{stream}` had lost {lost}, and the relay publishes them again");
            store.add_notice(Problem::history(summary).about(&stream).with_count(events));
        }
        if let Some((sequence, id)) = store.last_kept(&lease.target, &stream, u64::MAX).await? {
            check.watch(Confirmed {
                id,
                stream,
                sequence,
                size: None,
            });
        }
    }
    let renewed = Instant::now();
    store.renew(lease).await?;
    Ok(renewed)
}

/// Returns the lowest sequence at which the stream has lost a confirmed message. Returns `None` if the stream has lost nothing,
/// or does not answer.
///
/// A stream loses only its latest messages, so a binary search finds the first lost message.
async fn first_lost<S: RelayStore>(
    store: &S,
    check: &LossCheck,
    lease: &Lease,
    stream: &str,
) -> Result<Option<u64>, StoreError> {
    // The stream still has its messages up to the sequence `present`, and has lost those from `lost` on.
    let mut present = 0;
    let mut lost = None;
    loop {
        // The first round asks for the latest kept event. If the stream has that event, it has lost nothing.
        let middle = lost.map_or(u64::MAX, |lost: u64| present + (lost - present) / 2);
        if middle == present {
            return Ok(lost);
        }
        let Some((sequence, id)) = store.last_kept(&lease.target, stream, middle).await? else {
            present = middle;
            continue;
        };
        if sequence <= present {
            present = middle;
            continue;
        }
        let confirmed = Confirmed {
            id,
            stream: stream.to_owned(),
            sequence,
            size: None,
        };
        match check.has_lost(&confirmed).await {
            Ok(true) => lost = Some(sequence),
            Ok(false) if lost.is_some() => present = middle,
            Ok(false) | Err(_) => return Ok(None),
        }
    }
}

/// Moves a stream's events from `outbox_confirmed` back into the outbox, from the stream's sequence `first` on. Returns
/// how many events it has moved.
async fn restore_from<S: RelayStore>(
    store: &S,
    check: &LossCheck,
    lease: &Lease,
    stream: &str,
    first: u64,
) -> Result<u64, StoreError> {
    let mut events = 0;
    loop {
        let returned = store
            .return_kept(lease, stream, first, ROWS_PER_TRANSACTION)
            .await?;
        let count = returned.len() as u64;
        check.note_lost(returned);
        events += count;
        if count < u64::from(ROWS_PER_TRANSACTION) {
            return Ok(events);
        }
    }
}
