//! The table of paid orders. It has no constraint against a second row for an order: the inbox prevents that.

use sea_orm::entity::prelude::*;

#[sea_orm::model]
#[derive(Clone, Debug, DeriveEntityModel)]
#[sea_orm(table_name = "receipts")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    pub order_id: i64,
    /// The provider's id of the charge.
    pub charge_id: i64,
}

impl ActiveModelBehavior for ActiveModel {}
