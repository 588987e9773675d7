//! A failover after which the open connections of the nodes can only read, and new connections can write.

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend};

use super::world::World;
use crate::{Database, TestDatabase};

const READ_ONLY: &str = "default_transaction_read_only";

/// Lets the connections of the test itself write during a failover. MySQL's root always can.
pub(super) async fn exempt(db: &mut TestDatabase) {
    if db.kind == Database::Postgres {
        run(db, &format!("ALTER ROLE postgres SET {READ_ONLY} = off")).await;
        db.connection = db.connect(10).await;
    }
}

/// Makes the open connections read-only until [`end`].
///
/// Both servers decide at the login whether a session is exempt from the server's setting.
pub(super) async fn begin(world: &World) {
    let db = &world.db;
    for slot in world.slots_with_user() {
        let sql = match db.kind {
            Database::Postgres => format!("ALTER ROLE node{slot} SET {READ_ONLY} = off"),
            kind => format!("GRANT {} ON *.* TO node{slot}", privilege(kind)),
        };
        run(db, &sql).await;
    }
    set_read_only(db, "ON").await;
}

pub(super) async fn end(world: &World) {
    let db = &world.db;
    set_read_only(db, "OFF").await;
    for slot in world.slots_with_user() {
        let sql = match db.kind {
            Database::Postgres => format!("ALTER ROLE node{slot} RESET {READ_ONLY}"),
            kind => format!("REVOKE {} ON *.* FROM node{slot}", privilege(kind)),
        };
        run(db, &sql).await;
    }
}

/// Closes the idle connections of the application's own pool. outbox does not manage that pool.
pub(super) fn renew_pool(db: &DatabaseConnection) {
    match db.get_database_backend() {
        DbBackend::Postgres => {
            while let Some(mut idle) = db.get_postgres_connection_pool().try_acquire() {
                idle.close_on_drop();
            }
        }
        DbBackend::MySql => {
            while let Some(mut idle) = db.get_mysql_connection_pool().try_acquire() {
                idle.close_on_drop();
            }
        }
        _ => {}
    }
}

/// The privilege to write to a read-only server.
const fn privilege(kind: Database) -> &'static str {
    match kind {
        Database::MariaDb => "READ_ONLY ADMIN",
        _ => "SUPER",
    }
}

async fn set_read_only(db: &TestDatabase, value: &str) {
    if db.kind == Database::Postgres {
        run(db, &format!("ALTER SYSTEM SET {READ_ONLY} = {value}")).await;
        run(db, "SELECT pg_reload_conf()").await;
    } else {
        run(db, &format!("SET GLOBAL read_only = {value}")).await;
    }
}

async fn run(db: &TestDatabase, sql: &str) {
    let done = db.connection.execute_unprepared(sql).await;
    done.unwrap_or_else(|error| panic!("{sql}: {error}"));
}
