//! The table of products.

use sea_orm::{Set, entity::prelude::*};
use serde::Serialize;

use crate::database::create_table;

#[sea_orm::model]
#[derive(Clone, Debug, Serialize, DeriveEntityModel)]
#[sea_orm(table_name = "products")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub name: String,
    /// The price of one piece.
    pub cents: i64,
    pub available: i32,
}

impl ActiveModelBehavior for ActiveModel {}

/// Creates the tables and the products if they are missing.
pub async fn create_catalog(db: &DatabaseConnection) -> Result<(), DbErr> {
    create_table(db, Entity).await?;
    create_table(db, super::reservation::Entity).await?;
    let catalog = [("kettle", 4990, 1000), ("piano", 2_499_000, 3)];
    let products = catalog.map(|(name, cents, available)| ActiveModel {
        name: Set(name.to_owned()),
        cents: Set(cents),
        available: Set(available),
    });
    Entity::insert_many(products)
        .on_conflict_do_nothing()
        .exec(db)
        .await?;
    Ok(())
}
