//! The request that all askers send, and the one handler that answers it.

use std::time::Duration;

use outbox::{Context, HandlerError, IntegrationEvent, handler};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::plan::Cooking;
use crate::history::shop::numbers;

pub(super) const KITCHEN: &str = "kitchen";

/// The time between two looks of a part that waits for the end of its meal.
const DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.cook", key = meal, reply = Cooked)]
pub(super) struct Cook {
    pub(super) meal: i64,
    pub(super) cooking: Cooking,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.cooked", key = meal)]
pub(super) struct Cooked {
    pub(super) meal: i64,
    /// The id of the request, by which the check finds the asker.
    pub(super) request: Uuid,
}

#[handler(consumer = "kitchen")]
pub(super) async fn cook(
    order: Cook,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<Cooked, HandlerError> {
    let request = cx.message_id();
    match order.cooking {
        Cooking::Fail if cx.attempt() == 1 => return Err(HandlerError::retry("the oven is cold")),
        Cooking::Delay if !has_ended(tx, order.meal).await? => {
            return Err(HandlerError::unavailable_for("the oven is full", DELAY));
        }
        Cooking::Reject | Cooking::RejectTwice => {
            let sql =
                format!("SELECT COUNT(*) AS number FROM saga_replays WHERE request = '{request}'");
            if numbers(tx, &sql).await?[0] < order.cooking.rejections() {
                return Err(HandlerError::reject("an ingredient is missing"));
            }
        }
        _ => {}
    }
    let sql = format!("INSERT INTO saga_cooked (request) VALUES ('{request}')");
    tx.execute_unprepared(&sql).await?;
    Ok(Cooked {
        meal: order.meal,
        request,
    })
}

async fn has_ended(tx: &DatabaseTransaction, meal: i64) -> Result<bool, DbErr> {
    let sql = format!("SELECT number FROM saga_ends WHERE number = {meal} AND asker = 'shop meal'");
    Ok(!numbers(tx, &sql).await?.is_empty())
}
