//! A PostgreSQL server with an asynchronous standby, behind one address.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DbBackend, Statement};

use crate::{Postgres, Proxy, connect, eventually};

const PATIENCE: Duration = Duration::from_secs(60);

/// A primary and its asynchronous standby. The address always leads to the primary.
#[derive(Debug)]
pub struct ReplicatedPostgres {
    primary: Postgres,
    standby: Option<Postgres>,
    address: Proxy,
    url: String,
}

impl ReplicatedPostgres {
    /// Starts both servers, with one empty database.
    pub async fn start() -> Self {
        let primary = Postgres::start().await;
        let url = primary.create_database().await;
        let address = Proxy::start(&url).await;
        Self {
            standby: Some(primary.standby().await),
            url: address.through(&url),
            primary,
            address,
        }
    }

    /// The URL of the database. It stays valid after a failover.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Lets the standby receive the commits so far, and no later ones.
    ///
    /// # Panics
    ///
    /// When there is no standby, or it does not catch up.
    pub async fn stop_replication(&self) {
        let standby = self.standby.as_ref().expect("a standby");
        let written = value(&self.primary, "pg_current_wal_lsn()").await;
        let has_all = format!("pg_last_wal_replay_lsn() >= '{written}'");
        await_true(standby, &has_all).await;
        let admin = connect(standby.server().url(), 1).await;
        let admin = admin.expect("connect to the standby");
        for sql in [
            "ALTER SYSTEM SET primary_conninfo = ''",
            "SELECT pg_reload_conf()",
        ] {
            admin.execute_unprepared(sql).await.expect(sql);
        }
        await_true(standby, "NOT EXISTS (SELECT FROM pg_stat_wal_receiver)").await;
    }

    /// Kills the primary, promotes the standby, and moves the address.
    ///
    /// # Panics
    ///
    /// When there is no standby, or it is not promoted.
    pub async fn fail_over(&mut self) {
        self.primary.kill();
        let standby = self.standby.take().expect("a standby");
        assert_eq!(value(&standby, "pg_promote()").await, "true");
        self.address.lead_to(standby.server().url());
        self.primary = standby;
    }

    /// Stops the primary cleanly, and starts it again after `outage`.
    pub async fn restart(&self, outage: Duration) {
        self.primary.stop().await;
        tokio::time::sleep(outage).await;
        self.primary.restart().await;
    }

    /// Builds a new standby after a failover.
    pub async fn add_standby(&mut self) {
        self.standby = Some(self.primary.standby().await);
    }
}

async fn await_true(server: &Postgres, condition: &str) {
    eventually(condition, PATIENCE, async || {
        value(server, condition).await == "true"
    })
    .await;
}

/// The value of an SQL expression, as text.
async fn value(server: &Postgres, expression: &str) -> String {
    let admin = connect(server.server().url(), 1).await;
    let admin = admin.expect("connect to PostgreSQL");
    let sql = format!("SELECT ({expression})::text");
    let row = admin.query_one_raw(Statement::from_string(DbBackend::Postgres, sql));
    let row = row.await.expect(expression).expect("a row");
    admin.close().await.expect("close the connection");
    row.try_get_by_index(0).expect("a text")
}
