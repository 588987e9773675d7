//! This task reacts when the service can have run with a second database. A displaced runtime pauses, and the other one compares
//! its streams with its database.

use crate::{
    Health,
    copy_check::{CopyCheck, Standing},
    pauses::Pauses,
    position::{PositionKeeper, baseline::Doubt},
    problem::Problem,
    store::RuntimeStore,
};

pub(super) async fn watch<S: RuntimeStore>(
    check: CopyCheck<S>,
    health: Health,
    pauses: Pauses,
    positions: PositionKeeper<S>,
    task: String,
) {
    let mut changes = check.standing();
    loop {
        let standing = changes.borrow_and_update().clone();
        let conflict = match &standing {
            Standing::Contested(why) | Standing::Displaced(why) => {
                Some(Problem::setting("database", why))
            }
            Standing::Sole | Standing::InDoubt => None,
        };
        let doubt = if conflict.is_some() {
            Doubt::Loss
        } else {
            Doubt::Unwatched
        };
        health.set_found(&task, conflict);
        match standing {
            Standing::Displaced(_) => {
                return pauses.pause_all("outbox itself: the service runs with another database");
            }
            Standing::Contested(_) | Standing::InDoubt => positions.raise(doubt),
            Standing::Sole => {}
        }
        if changes.changed().await.is_err() {
            return;
        }
        // The other database can have settled messages until this change.
        positions.raise(doubt);
    }
}
