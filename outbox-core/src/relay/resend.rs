//! Publishing again what the broker has lost.
//!
//! A broker can lose messages that it has confirmed, for example in a power failure. So a relay can keep confirmed events
//! for some minutes. When it starts, and when `loss_check` has noticed a loss, the events from the first lost one on
//! return to the outbox under their old numbers.

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::loss_check::LossCheck;
use crate::{
    broker::Confirmed,
    error::StoreError,
    store::{Lease, RelayStore},
};

/// Events that return to the outbox in one transaction.
const ROWS: u32 = 1000;

/// Puts what the broker has lost back into the outbox. Returns the time of the last renewal of the lease.
///
/// Afterwards `check` watches each stream, so it notices the loss of a stream that does not answer now.
pub(super) async fn return_lost<S: RelayStore>(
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
            let events = return_from(store, lease, &stream, first).await?;
            tracing::warn!(
                target_name = %lease.target, stream, events,
                "the stream has lost events that it had confirmed; they are published again"
            );
        }
        if let Some((sequence, id)) = store.last_kept(&lease.target, &stream, u64::MAX).await? {
            check.watch(Confirmed {
                id,
                stream,
                sequence,
            });
        }
    }
    let renewed = Instant::now();
    store.renew(lease).await?;
    Ok(renewed)
}

/// The lowest sequence at which the stream has lost a message that it had confirmed. `None` if it has lost nothing, or
/// does not answer.
///
/// A stream loses its latest messages, so the search goes by halves.
async fn first_lost<S: RelayStore>(
    store: &S,
    check: &LossCheck,
    lease: &Lease,
    stream: &str,
) -> Result<Option<u64>, StoreError> {
    // The stream has what it confirmed up to `present`, and has lost it from `lost` on.
    let (mut present, mut lost) = (0, None);
    loop {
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
        };
        match check.has_lost(&confirmed).await {
            Ok(true) => lost = Some(sequence),
            Ok(false) if lost.is_some() => present = middle,
            Ok(false) | Err(_) => return Ok(None),
        }
    }
}

async fn return_from<S: RelayStore>(
    store: &S,
    lease: &Lease,
    stream: &str,
    first: u64,
) -> Result<u64, StoreError> {
    let mut events = 0;
    loop {
        let returned = store.return_kept(lease, stream, first, ROWS).await?;
        events += returned;
        if returned < u64::from(ROWS) {
            return Ok(events);
        }
    }
}
