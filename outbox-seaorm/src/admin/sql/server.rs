//! Reads the version of the database server, and checks its settings, its clock and the user's permissions.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::ServerInfo,
    error::{StoreError, StoreErrorKind},
};

use crate::{
    SeaOrm,
    db::{clock::time_micros, dialect::sql, error::is_denied},
};

const SERVER: &str = "read the database's settings";

/// The largest difference between this host's clock and the database's clock that causes no warning. With a larger
/// difference, the steps of a message's history can appear in the wrong order.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(5);

pub(crate) async fn server(store: &SeaOrm) -> Result<ServerInfo, StoreError> {
    let version = store.statement(sql!("{store.dialect().version_query()}"));
    let version = store
        .fetch_one(SERVER, version, |row| row.get("value"))
        .await?;
    let mut warnings = durability_warnings(store).await?;
    warnings.extend(clock_warning(store).await?);
    Ok(ServerInfo::new(version.unwrap_or_default(), warnings))
}

/// Returns a warning for each setting with which a crash of the server loses commits.
async fn durability_warnings(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    let mut warnings = Vec::new();
    for check in store.dialect().durability_checks() {
        let value = store
            .fetch_one(SERVER, store.statement(sql!("{check.query}")), |row| {
                row.get::<String>("value")
                    .or_else(|_| Ok(row.get::<i64>("value")?.to_string()))
            })
            .await?;
        if value.is_some_and(|value| !check.safe_values.contains(&value.as_str())) {
            warnings.push(check.warning.to_owned());
        }
    }
    Ok(warnings)
}

/// Returns a warning if this host's clock differs from the database's clock.
async fn clock_warning(store: &SeaOrm) -> Result<Option<String>, StoreError> {
    let query = sql!("SELECT {store.now_micros()} AS value");
    let asked = time_micros(SystemTime::now());
    let found = store
        .fetch_one(SERVER, store.statement(query), |row| {
            row.get::<i64>("value")
        })
        .await?;
    let answered = time_micros(SystemTime::now());
    let Some(database_time) = found else {
        return Ok(None);
    };
    // The database has read its clock between `asked` and `answered`, so its time may lie anywhere in that interval.
    // Only the distance to the interval counts as a difference between the clocks.
    let difference = (asked - database_time).max(database_time - answered);
    let difference = Duration::from_micros(difference.try_into().unwrap_or_default());
    Ok((difference > MAX_CLOCK_DIFFERENCE).then(|| {
        format!(
            "the clocks of this host and of the database differ by {} seconds: no event is lost, but times that operators see \
             can be wrong. Synchronise the clocks",
            difference.as_secs()
        )
    }))
}

/// Returns a sentence for each right that the user lacks. The check changes no row: `EXPLAIN` needs the right to run a
/// statement, but does not run it.
pub(crate) async fn missing_permissions(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    if !store.dialect().has_privileges() {
        return Ok(Vec::new());
    }
    let tables = store.tables();
    let mut missing = Vec::new();
    for right in ["INSERT", "UPDATE", "DELETE"] {
        let mut refused = Vec::new();
        for (table, column) in tables.all() {
            // These two tables are not checked. Only migrations write to them, and migrations can run as another
            // database user.
            if table == &tables.migration || table == &tables.installation {
                continue;
            }
            // Without this right, the audit log keeps its old entries.
            if right == "DELETE" && [&tables.audit_log, &tables.audit_message].contains(&table) {
                continue;
            }
            let statement = match right {
                "INSERT" => sql!("INSERT INTO {table} ({column}) VALUES (NULL)"),
                "UPDATE" => sql!("UPDATE {table} SET {column} = {column}"),
                _ => sql!("DELETE FROM {table}"),
            };
            let statement = store.statement(sql!("EXPLAIN {statement}"));
            match store.query(SERVER, statement).await {
                Ok(_) => {}
                Err(error) if is_denied(&error) => refused.push(format!("`{}`", table.name)),
                // A missing table is no missing permission. The check of the schema reports that table.
                Err(error) if error.kind() == StoreErrorKind::Schema => {}
                Err(error) => return Err(error),
            }
        }
        if !refused.is_empty() {
            missing.push(format!(
                "the database user has no right to {right} in {}",
                refused.join(", ")
            ));
        }
    }
    Ok(missing)
}
