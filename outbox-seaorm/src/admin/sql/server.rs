//! The version of the database server, and warnings about its settings.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::ServerInfo,
    error::{StoreError, StoreErrorKind},
};

use crate::{
    SeaOrm,
    db::{
        clock::time_micros,
        error::{DatabaseError, cause},
        public_access,
    },
};

const SERVER: &str = "read the database's settings";

/// By how much the clocks may differ. With more, the order of a trace's steps can be wrong.
const CLOCKS_DIFFER: Duration = Duration::from_secs(5);

pub(crate) async fn server(store: &SeaOrm) -> Result<ServerInfo, StoreError> {
    let version = store.sql(store.dialect().version_query(), vec![]);
    let version = store
        .fetch_one(SERVER, version, |row| row.get("value"))
        .await?;
    let mut warnings = settings(store).await?;
    warnings.extend(clock(store).await?);
    warnings.extend(public_access::warnings(store).await?);
    Ok(ServerInfo::new(version.unwrap_or_default(), warnings))
}

/// Settings with which a crash of the server loses commits.
async fn settings(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    let mut warnings = Vec::new();
    for check in store.dialect().durability_checks() {
        let value = store
            .fetch_one(SERVER, store.sql(check.query, vec![]), |row| {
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

/// Compares this host's clock with the database's.
async fn clock(store: &SeaOrm) -> Result<Option<String>, StoreError> {
    let question = format!("SELECT {} AS value", store.dialect().micros(&store.now()));
    let asked = time_micros(SystemTime::now());
    let found = store
        .fetch_one(SERVER, store.sql(&question, vec![]), |row| {
            row.get::<i64>("value")
        })
        .await?;
    let answered = time_micros(SystemTime::now());
    let Some(theirs) = found else {
        return Ok(None);
    };
    // The answer was made between the two.
    let difference = (asked - theirs).max(theirs - answered);
    let difference = Duration::from_micros(difference.try_into().unwrap_or_default());
    Ok((difference > CLOCKS_DIFFER).then(|| {
        format!(
            "the clocks of this host and of the database differ by {} seconds: no event is lost, but times that operators see \
             can be wrong. Synchronise the clocks",
            difference.as_secs()
        )
    }))
}

/// `EXPLAIN` needs the right to run a statement, but does not run it.
pub(crate) async fn missing_permissions(store: &SeaOrm) -> Result<Vec<String>, StoreError> {
    if !store.dialect().has_privileges() {
        return Ok(Vec::new());
    }
    let tables = store.tables();
    let mut missing = Vec::new();
    for right in ["INSERT", "UPDATE", "DELETE"] {
        let mut refused = Vec::new();
        for (table, column) in tables.all() {
            // Only migrations write to these.
            if table == &tables.migration || table == &tables.installation {
                continue;
            }
            let statement = match right {
                "INSERT" => format!("INSERT INTO {table} ({column}) VALUES (NULL)"),
                "UPDATE" => format!("UPDATE {table} SET {column} = {column}"),
                _ => format!("DELETE FROM {table}"),
            };
            let statement = store.sql(&format!("EXPLAIN {statement}"), vec![]);
            match store.query(SERVER, statement).await {
                Ok(_) => {}
                Err(error) if is_denied(&error) => refused.push(format!("`{}`", table.name)),
                // The check of the tables reports it.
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

fn is_denied(error: &StoreError) -> bool {
    matches!(
        cause(error).and_then(DatabaseError::code),
        Some("42501" | "1142" | "1143")
    )
}
