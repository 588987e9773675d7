//! Problems of events that are not published.

use outbox_core::{
    Problem,
    broker::DeadLetterId,
    error::StoreError,
    internal::one_line,
    store::{HeldFilter, HeldReason, HeldRow},
};

use super::{
    paused::paused,
    processes::all_stopped,
    thresholds::{LATE, LATEST, late},
};
use crate::{
    admin::{handle::Admin, overview::Overview},
    outbox::held,
};

impl Admin {
    pub(super) async fn problems_of_outboxes(
        &self,
        overview: &Overview,
    ) -> Result<Vec<Problem>, StoreError> {
        let mut problems = Vec::new();
        for (place, it) in overview.targets.iter().enumerate() {
            let (target, since) = (it.name.clone(), late(it.backlog.oldest_age, LATE));
            // Another target can be one that the service no longer uses.
            let is_used = place == 0 || it.backlog.oldest_age.is_some();
            problems.extend(match &it.paused {
                Some(pause) => paused(pause, None),
                None if it.backlog.relay.is_none() => is_used.then_some(Problem::NoRelay {
                    target,
                    error: all_stopped(&overview.processes),
                    since,
                }),
                None => since
                    .is_some()
                    .then_some(Problem::OutboxLag { target, since }),
            });
        }
        let held = |reason| -> u64 {
            overview
                .targets
                .iter()
                .map(|it| it.backlog.held(reason))
                .sum()
        };
        if held(HeldReason::Retrying) > 0 {
            problems.extend(
                self.first_held_rows(HeldReason::Retrying, 1)
                    .await?
                    .pop()
                    // A replay has no attempts.
                    .filter(|row| row.attempts > 0)
                    .map(|row| Problem::EventsRefused {
                        subject: one_line(&row.row.subject, 200),
                        error: one_line(row.last_error.as_deref().unwrap_or_default(), 1000),
                        since: Some(row.held_at),
                        target: row.target,
                    }),
            );
        }
        let count = held(HeldReason::Dead);
        if count > 0 {
            let mut rows = self
                .first_held_rows(HeldReason::Dead, LATEST as u32)
                .await?;
            let error = rows
                .first()
                .and_then(|row| row.last_error.as_deref())
                .map(|error| one_line(error, 1000));
            problems.push(Problem::DeadEvents { count, error });
            rows.retain(|row| {
                row.blocks_key && row.row.key.is_some() && held(HeldReason::Blocked) > 0
            });
            problems.extend(rows.first().map(|row| Problem::KeysBlocked {
                consumer: None,
                count: rows.len() as u64,
                dead_letter: Some(DeadLetterId::Outbox(row.id)),
            }));
        }
        Ok(problems)
    }

    /// Returns up to `limit` held rows. Rows that block their keys come first.
    async fn first_held_rows(
        &self,
        reason: HeldReason,
        limit: u32,
    ) -> Result<Vec<HeldRow>, StoreError> {
        let filter = HeldFilter {
            reasons: vec![reason],
            limit,
            max_bytes: 1 << 20,
            after_id: None,
        };
        held::held(self.store(), &filter).await
    }
}
