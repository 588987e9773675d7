//! The notices about positions and lost events that this process has to show in its health report.

use std::time::Duration;

use outbox_core::Problem;
use parking_lot::Mutex;
use tokio::time::Instant;

const SHOWN_FOR: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(crate) struct Notices(Mutex<Vec<Notice>>);

#[derive(Debug)]
struct Notice {
    service: Option<String>,
    at: Instant,
    problem: Problem,
}

impl Notices {
    /// Adds a notice, which replaces an earlier one about the same thing.
    pub(crate) fn add(&self, service: Option<&str>, problem: Problem) {
        let mut all = self.0.lock();
        all.retain(|old| old.service.as_deref() != service || !old.problem.is_same(&problem));
        all.push(Notice {
            service: service.map(str::to_owned),
            at: Instant::now(),
            problem,
        });
    }

    pub(crate) fn of(&self, service: Option<&str>) -> Vec<Problem> {
        let mut all = self.0.lock();
        all.retain(|notice| notice.at.elapsed() < SHOWN_FOR);
        let own = all
            .iter()
            .filter(|notice| notice.service.as_deref() == service);
        own.map(|notice| notice.problem.clone()).collect()
    }
}
