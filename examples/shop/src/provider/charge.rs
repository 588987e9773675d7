//! The provider's table of charges.

use sea_orm::entity::prelude::*;
use serde::Serialize;

#[sea_orm::model]
#[derive(Clone, Debug, Serialize, DeriveEntityModel)]
#[sea_orm(table_name = "charges")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    #[sea_orm(unique)]
    pub idempotency_key: String,
    /// The shop's number of the order. The provider does not check it.
    pub reference: i64,
    pub cents: i64,
    pub approved: bool,
    /// How many requests had this key.
    pub requests: i32,
}

impl ActiveModelBehavior for ActiveModel {}
