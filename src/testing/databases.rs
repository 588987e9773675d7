//! Gives each run of a scenario a new database: a file of SQLite, or a database on the scenario's server.

use std::{
    env, fs,
    panic::{AssertUnwindSafe, resume_unwind},
    path::{Path, PathBuf},
};

use futures_util::FutureExt;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection};
use url::Url;
use uuid::Uuid;

use super::Scenario;
use crate::BoxError;

/// A temporary folder. It is removed when this value is dropped.
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn create() -> Result<Self, BoxError> {
        let path = env::temp_dir().join(unique_name());
        fs::create_dir_all(&path)?;
        Ok(Self(path))
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // Temporary files that stay do no harm.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Creates an empty database, calls `run` with its URL, and removes the database, also after a panic.
///
/// Without a server, the database is `file`, which ends with its folder.
pub(super) async fn with_new_database<T>(
    scenario: &impl Scenario,
    file: &Path,
    run: impl AsyncFnOnce(&str) -> Result<T, BoxError>,
) -> Result<T, BoxError> {
    let Some(server) = scenario.server() else {
        let path = file.display().to_string().replace('\\', "/");
        return run(&format!("sqlite://{path}?mode=rwc")).await;
    };
    // The errors do not quote the URL, because it can have a password.
    let mut url = Url::parse(&server)
        .map_err(|error| format!("the scenario's server has no valid URL: {error}"))?;
    if url.scheme() == "sqlite" {
        return Err(
            "the scenario's server must be PostgreSQL, MySQL or MariaDB: return `None` for SQLite"
                .into(),
        );
    }
    let connected = Database::connect(server).await;
    let admin =
        connected.map_err(|error| format!("cannot connect to the scenario's server: {error}"))?;
    let name = unique_name();
    let created = admin
        .execute_unprepared(&format!("CREATE DATABASE {name}"))
        .await;
    created.map_err(|error| format!("each run needs a new database, so the server's user must be allowed to create one: {error}"))?;
    url.set_path(&name);
    let result = AssertUnwindSafe(run(url.as_str())).catch_unwind().await;
    let removed = remove(admin, url.scheme(), &name).await;
    let value = result.unwrap_or_else(|panic| resume_unwind(panic))?;
    removed.map(|()| value)
}

async fn remove(admin: DatabaseConnection, scheme: &str, name: &str) -> Result<(), BoxError> {
    let sql = match scheme {
        // A failed run can have left connections open.
        "postgres" | "postgresql" => format!("DROP DATABASE {name} WITH (FORCE)"),
        // An open transaction of a failed run would hold the statement up for a year.
        _ => format!("SET SESSION lock_wait_timeout = 30; DROP DATABASE {name}"),
    };
    let dropped = admin.execute_unprepared(&sql).await;
    dropped.map_err(|error| format!("cannot drop the database `{name}`: {error}"))?;
    Ok(admin.close().await?)
}

fn unique_name() -> String {
    format!("outbox_scenario_{}", Uuid::new_v4().simple())
}
