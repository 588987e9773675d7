//! The table of reservations. A release returns only the pieces that are recorded here.

use sea_orm::entity::prelude::*;

#[sea_orm::model]
#[derive(Clone, Debug, DeriveEntityModel)]
#[sea_orm(table_name = "reservations")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: i64,
    pub item: String,
    pub quantity: i32,
}

impl ActiveModelBehavior for ActiveModel {}
