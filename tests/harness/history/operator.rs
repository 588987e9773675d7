//! An operator who replays and discards the dead letters of one service.

use std::collections::BTreeSet;

use outbox::admin::{Admin, DeadLetterSummary, MessageFilter, Selection};
use outbox_core::BoxError;
use sea_orm::DatabaseConnection;
use uuid::Uuid;

use super::{
    jobs::rejected_job,
    sagas::is_rejected_step,
    service::Service,
    shop::{OF_REJECTING, has, insert_for, numbers, rejected_order, violation},
};
use crate::Operate;

/// The operator's step after listing the dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    List,
    Replay,
    DiscardAll,
}

/// The dead letter of an order that the plan rejects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rejected {
    /// The table in which its effect is missing.
    pub(super) table: &'static str,
    pub(super) number: i64,
}

impl Rejected {
    fn new(consumer: &str, id: Uuid) -> Option<Self> {
        let table = match consumer {
            "shipping" => "effects",
            "following" => "steps",
            "counting" => "counts",
            _ => return None,
        };
        let number = rejected_order(id)?;
        Some(Self { table, number })
    }

    fn of(letter: &DeadLetterSummary) -> Option<Self> {
        let rejected = Self::new(letter.consumer.as_deref()?, letter.message_id?);
        rejected.filter(|_| letter.reason == "rejected")
    }
}

/// The operator of one service.
pub(super) struct Operator<'a> {
    pub(super) service: Service,
    pub(super) admin: Admin,
    pub(super) db: &'a DatabaseConnection,
}

impl Operator<'_> {
    /// Lists the dead letters, acts, and returns the planned ones. Each other dead letter is recorded as a violation
    /// first, so that no replay hides it.
    pub(super) async fn act(&self, action: Action) -> Result<BTreeSet<Rejected>, BoxError> {
        let admin = &self.admin;
        let mut all = MessageFilter::default();
        all.limit = u32::MAX;
        let mut dead = admin.dead_letters(&all).await?;
        // A rollback leaves these. Their effects must come without an operator.
        dead.retain(|letter| letter.reason != "handler-removed");
        // A build with an older state of a saga leaves these. The start of a newer build must replay them.
        dead.retain(|letter| letter.reason != "unreadable-state");
        // The worker replays these.
        dead.retain(|letter| rejected_job(letter).is_none() && !is_rejected_step(letter));
        // A narrow build and a moved handler leave these. The operator replays them, and never discards them.
        let excluded = dead.extract_if(.., |letter| {
            matches!(letter.reason.as_str(), "subject-excluded" | "handler-moved")
        });
        let excluded: Vec<_> = excluded.map(|letter| letter.id.into()).collect();
        let mut planned = BTreeSet::new();
        for letter in &dead {
            match Rejected::of(letter) {
                Some(rejected) => drop(planned.insert(rejected)),
                None => self.healthy(&describe(letter)).await?,
            }
        }
        match action {
            Action::List => {}
            Action::Replay => {
                for rejected in &planned {
                    self.repair(rejected).await?;
                }
                for letter in dead {
                    admin.replay(letter.id).await?;
                }
                admin.replay(Selection::Ids(excluded)).await?;
            }
            Action::DiscardAll => {
                // Dead letters that were stored after the listing stay.
                let listed = Selection::Ids(dead.iter().map(|letter| letter.id.into()).collect());
                admin.discard(listed).await?;
                for rejected in &planned {
                    self.discarded(rejected).await?;
                }
            }
        }
        Ok(planned)
    }

    async fn healthy(&self, letter: &str) -> Result<(), BoxError> {
        let text = format!("{}: a healthy message is dead: {letter}", self.service);
        Ok(violation(self.db, &text).await?)
    }

    /// The handlers of this service accept the order from now on.
    async fn repair(&self, rejected: &Rejected) -> Result<(), BoxError> {
        Ok(insert_for(self.db, "repaired", self.service.name(), rejected.number).await?)
    }

    /// Records that the message must never have an effect, unless a copy has had one before the discard.
    async fn discarded(&self, rejected: &Rejected) -> Result<(), BoxError> {
        let (service, Rejected { table, number }) = (self.service.name(), *rejected);
        if !has(self.db, table, service, number).await? {
            insert_for(self.db, &format!("discarded_{table}"), service, number).await?;
        }
        // So a copy that reaches the handler leaves an effect, which the check finds.
        self.repair(rejected).await
    }
}

/// The orders whose effect in `table` an operator of the service has discarded.
pub(super) async fn discarded(
    db: &DatabaseConnection,
    service: Service,
    table: &str,
) -> Result<Vec<i64>, sea_orm::DbErr> {
    if !OF_REJECTING.contains(&table) {
        return Ok(Vec::new());
    }
    let sql = format!("SELECT DISTINCT number FROM discarded_{table} WHERE service = '{service}'");
    numbers(db, &sql).await
}

fn describe(letter: &DeadLetterSummary) -> String {
    format!(
        "{} to {} is {} after {} attempts: {}",
        letter.subject,
        letter.consumer.as_deref().unwrap_or("the broker"),
        letter.reason,
        letter.attempts,
        letter.error
    )
}
