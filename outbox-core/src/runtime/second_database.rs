//! This task reacts when the service runs with a second database. A displaced runtime pauses, and the other one reads its
//! streams again.

use super::maintenance::Maintenance;
use crate::{
    copy_check::{CopyCheck, Standing},
    problem::Problem,
    store::RuntimeStore,
};

pub(super) async fn watch<S: RuntimeStore>(
    runtime: Maintenance<S>,
    check: CopyCheck<S>,
    task: String,
) {
    let mut changes = check.standing();
    let mut is_contested = false;
    loop {
        let standing = changes.borrow_and_update().clone();
        let conflict = match &standing {
            Standing::Contested(why) | Standing::Displaced(why) => {
                Some(Problem::setting("database", why))
            }
            Standing::Sole | Standing::InDoubt => None,
        };
        let has_changed = std::mem::replace(&mut is_contested, conflict.is_some()) != is_contested;
        runtime.health.set_found(&task, conflict);
        if let Standing::Displaced(_) = standing {
            return runtime
                .pauses
                .pause_all("outbox itself: the service runs with another database");
        }
        if has_changed {
            runtime.positions.doubt(&runtime.durable).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
