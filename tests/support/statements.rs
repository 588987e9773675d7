//! Runs the statements that outbox builds for other drivers.

use outbox::{SqlStatement, SqlValue};
use sea_orm::{ConnectionTrait, DbErr, Statement, Value};

pub(crate) async fn run_statements(
    tx: &impl ConnectionTrait,
    statements: impl IntoIterator<Item = SqlStatement>,
) -> Result<(), DbErr> {
    for SqlStatement { sql, values } in statements {
        let values = values.into_iter().map(|value| match value {
            SqlValue::BigInt(number) => Value::from(number),
            SqlValue::Text(text) => text.into(),
            SqlValue::Bytes(bytes) => bytes.into(),
        });
        tx.execute_raw(Statement::from_sql_and_values(
            tx.get_database_backend(),
            sql,
            values,
        ))
        .await?;
    }
    Ok(())
}
