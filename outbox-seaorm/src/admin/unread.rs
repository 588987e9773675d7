//! Reports the events that no consumer has taken, and accepts a subject as unread.

use outbox_core::{
    Problem,
    error::StoreError,
    internal::{counted, one_line, subjects},
    periods::Periods,
    store::Process,
    subject,
};

use super::{error::AdminError, handle::Admin, plan::Plan};
use crate::{
    queue::{
        queue_row,
        stream::{
            retention,
            unread::{self, ExemptSubjects},
        },
    },
    registry::{self, Statuses},
};

/// The most subjects that an overview reports.
const REPORTED: usize = 10;

impl Admin {
    /// Returns the other services that have a runtime. Each of them answers for its unread events. All services answer
    /// for the events of other sources, such as triggers, because nobody checks those publishers.
    fn other_services<'a>(&self, processes: &'a [Process]) -> Vec<&'a str> {
        let own = [self.bus.service(), self.bus.0.source()];
        let services = processes.iter().map(|process| &*process.service);
        let mut others = Vec::from_iter(services.filter(|service| !own.contains(service)));
        others.sort_unstable();
        others.dedup();
        others
    }

    pub(super) async fn unread_events(&self) -> Result<Vec<Problem>, StoreError> {
        let store = self.store();
        if unread::page(store, 0).await?.is_empty() {
            return Ok(Vec::new());
        }
        let processes = registry::list(store, Statuses::Omitted).await?;
        let exempt = ExemptSubjects::current(store, &processes).await?;
        // The queues are read first, so that a backfill which ends in between has released its events.
        let queues = queue_row::all(store).await?;
        let awaits_backfill = |subject: &str| {
            let mut filters = queues.iter().flat_map(|queue| queue.copied_seqs.keys());
            filters.any(|filter| subject::matches(filter, subject))
        };
        let found = unread::subjects(store, &self.other_services(&processes)).await?;
        let late = found.iter().filter(|it| {
            it.age > Periods::current().late
                && !exempt.contains(&it.subject)
                && !awaits_backfill(&it.subject)
        });
        let problems = late.map(|it| subjects::unread(&it.subject, it.count).lasting(it.age));
        Ok(problems.take(REPORTED).collect())
    }

    pub(super) async fn plan_acceptance(
        &self,
        filter: &str,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        if !subject::is_filter(filter) {
            return Err(AdminError::Refused(format!(
                "`{}` is no subject: write it as `outbox check` prints it, or with wildcards, as in `shop.*.viewed`",
                one_line(filter, 200)
            )));
        }
        let processes = registry::list(self.store(), Statuses::Omitted).await?;
        let others = self.other_services(&processes);
        let mut count = 0;
        let mut page = unread::page(self.store(), 0).await?;
        while let Some(last) = page.last() {
            for event in page
                .iter()
                .filter(|event| subject::matches(filter, &event.subject))
            {
                if others.contains(&&*event.source) {
                    return Err(AdminError::Refused(format!(
                        "service `{}` has unread events of `{}`: accept them in that service, or choose a narrower subject",
                        event.source, event.subject
                    )));
                }
                count += 1;
            }
            page = unread::page(self.store(), last.seq).await?;
        }
        plan.subject = format!("unread subject {filter}");
        plan.warnings.push(format!(
            "This frees {}. These and all later events of the subject are deleted after `message_retention`, also if no \
             consumer has taken them. That holds for all services in this database.",
            counted(count, "event")
        ));
        Ok(())
    }

    pub(super) async fn accept_unread(&self, filter: &str) -> Result<(), StoreError> {
        unread::accept(self.store(), filter).await?;
        retention::delete_released(self.store()).await
    }
}
