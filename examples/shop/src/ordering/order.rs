//! The table of orders.

use sea_orm::{Set, entity::prelude::*};
use serde::Serialize;

use crate::events::{Status, StatusChanged};

#[sea_orm::model]
#[derive(Clone, Debug, Serialize, DeriveEntityModel)]
#[sea_orm(table_name = "orders")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    pub item: String,
    pub quantity: i32,
    #[serde(skip)]
    pub card: String,
    pub status: Status,
}

impl ActiveModelBehavior for ActiveModel {}

impl Model {
    #[must_use]
    pub fn status_changed(&self) -> StatusChanged {
        StatusChanged {
            order_id: self.id,
            status: self.status,
        }
    }
}

/// Changes the status of an order. The row stays locked until the commit, so the events of an order keep their order.
pub async fn set_status(
    tx: &impl ConnectionTrait,
    id: i64,
    status: Status,
) -> Result<Model, DbErr> {
    let change = ActiveModel {
        id: Set(id),
        status: Set(status),
        ..Default::default()
    };
    change.update(tx).await
}
