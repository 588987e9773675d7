//! The tables of the sagas. In each, `number` is the meal, which is the key of all its messages.

use outbox::{Context, HandlerError, saga::SagaState};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use uuid::Uuid;

use super::{kitchen::Cook, plan::Cooking};
use crate::history::shop::service;

/// The waiter writes `meals`, `saga_commands`, `saga_replays` and the caller's rows. The handlers write the other rows,
/// in their transactions.
pub(crate) const TABLES: [&str; 15] = [
    "CREATE TABLE meals (number BIGINT NOT NULL PRIMARY KEY)",
    "CREATE TABLE saga_commands (number BIGINT NOT NULL, ordinal BIGINT NOT NULL, PRIMARY KEY (number, ordinal))",
    "CREATE TABLE saga_replays (request VARCHAR(36) NOT NULL)",
    "CREATE TABLE saga_cooked (request VARCHAR(36) NOT NULL)",
    "CREATE TABLE saga_steps (number BIGINT NOT NULL, asker VARCHAR(40) NOT NULL, \
     request VARCHAR(36) NOT NULL PRIMARY KEY, rejections BIGINT NOT NULL)",
    "CREATE TABLE saga_outcomes (number BIGINT NOT NULL, taker VARCHAR(40) NOT NULL, request VARCHAR(36) NOT NULL, \
     kind VARCHAR(20) NOT NULL, message VARCHAR(36) NOT NULL, consumer VARCHAR(40) NOT NULL)",
    "CREATE TABLE saga_applied (number BIGINT NOT NULL, ordinal BIGINT NOT NULL, previous BIGINT NOT NULL, \
     attempt BIGINT NOT NULL, seating VARCHAR(20) NOT NULL)",
    "CREATE TABLE saga_deadlines (number BIGINT NOT NULL, commands BIGINT NOT NULL, awaited BIGINT)",
    "CREATE TABLE saga_ends (number BIGINT NOT NULL, asker VARCHAR(40) NOT NULL, missing BIGINT NOT NULL)",
    "CREATE INDEX saga_replays_of_request ON saga_replays (request)",
    "CREATE INDEX saga_cooked_of_request ON saga_cooked (request)",
    "CREATE INDEX saga_steps_of_meal ON saga_steps (number)",
    "CREATE INDEX saga_outcomes_of_request ON saga_outcomes (request)",
    "CREATE INDEX saga_applied_of_meal ON saga_applied (number)",
    "CREATE INDEX saga_ends_of_meal ON saga_ends (number)",
];

/// The name of the caller in the tables. The name of a saga is its service and its own name.
pub(super) const CALLER: &str = "caller";

/// How an asker has got an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Reply,
    Dead,
    /// A reply that has come without the open saga.
    Late,
}

impl Outcome {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Reply => "reply",
            Self::Dead => "dead",
            Self::Late => "late",
        }
    }
}

/// A saga or the caller, as the writer of rows.
pub(super) struct Asker {
    name: String,
    meal: i64,
}

impl Asker {
    pub(super) fn saga<S: SagaState>(meal: i64, cx: &Context) -> Self {
        let name = format!("{} {}", service(cx), S::NAME);
        Self { name, meal }
    }

    pub(super) fn caller(meal: i64) -> Self {
        let name = CALLER.to_owned();
        Self { name, meal }
    }

    /// Publishes a step of a saga, and returns its id.
    pub(super) async fn ask(
        &self,
        cooking: Cooking,
        tx: &DatabaseTransaction,
        cx: &Context,
    ) -> Result<Uuid, HandlerError> {
        let meal = self.meal;
        let request = cx.publish(tx, &Cook { meal, cooking }).await?;
        self.record_step(tx, request, cooking).await?;
        Ok(request)
    }

    pub(super) async fn record_step(
        &self,
        tx: &impl ConnectionTrait,
        request: Uuid,
        cooking: Cooking,
    ) -> Result<(), DbErr> {
        let Self { name, meal } = self;
        let rejections = cooking.rejections();
        let sql = format!(
            "INSERT INTO saga_steps (number, asker, request, rejections) VALUES ({meal}, '{name}', '{request}', {rejections})"
        );
        tx.execute_unprepared(&sql).await.map(drop)
    }

    /// Records each outcome that the asker gets, also one that it does not wait for. The caller has no `cx`.
    pub(super) async fn record_outcome(
        &self,
        tx: &impl ConnectionTrait,
        request: Uuid,
        outcome: Outcome,
        cx: Option<&Context>,
    ) -> Result<(), DbErr> {
        let Self { name, meal } = self;
        let kind = outcome.name();
        let message = cx.map_or(request, Context::message_id);
        let consumer = cx.map_or("", Context::consumer);
        let sql = format!(
            "INSERT INTO saga_outcomes (number, taker, request, kind, message, consumer) \
             VALUES ({meal}, '{name}', '{request}', '{kind}', '{message}', '{consumer}')"
        );
        tx.execute_unprepared(&sql).await.map(drop)
    }

    /// `missing` is the number of steps without an outcome.
    pub(super) async fn record_end(
        &self,
        tx: &DatabaseTransaction,
        missing: usize,
    ) -> Result<(), DbErr> {
        let Self { name, meal } = self;
        let sql = format!(
            "INSERT INTO saga_ends (number, asker, missing) VALUES ({meal}, '{name}', {missing})"
        );
        tx.execute_unprepared(&sql).await.map(drop)
    }
}
