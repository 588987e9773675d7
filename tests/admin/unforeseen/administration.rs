//! Incidents that a well-meant change by a database administrator causes.

use std::time::Duration;

use super::fixture::{Broker, Course, Fault, Fixture, execute};

/// Sets a time-out of one second for the service's role. Only new sessions get it.
async fn limit(fixture: &Fixture, setting: &str) {
    let sql = format!("ALTER ROLE {} SET {setting} = '1s'", fixture.role);
    execute(&fixture.db.connection, &sql).await;
    fixture.disconnect().await;
}

pub(super) async fn a_statement_timeout_cancels_the_query_of_the_handler(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::IsSlow);
    limit(&fixture, "statement_timeout").await;
    fixture.keep_ordering().await;
    let cancelled = [
        "statement timeout",
        "statement_timeout",
        "canceling statement",
    ];
    fixture.expect(&[&cancelled]).await;
}

pub(super) async fn an_idle_timeout_ends_the_session_of_the_handler(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    fixture.break_handler(Fault::Waits(Duration::from_secs(3)));
    limit(&fixture, "idle_in_transaction_session_timeout").await;
    fixture.keep_ordering().await;
    let idle = [
        "idle-in-transaction",
        "idle_in_transaction",
        "idle in transaction",
    ];
    fixture.expect(&[&idle]).await;
}

/// No statement fails: the service only finds no rows. The operator is a superuser and sees them.
pub(super) async fn row_level_security_hides_the_outbox(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let harden = "ALTER TABLE outbox_event ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
        CREATE POLICY append_only ON outbox_event FOR INSERT WITH CHECK (true)";
    execute(&fixture.db.connection, harden).await;
    fixture.keep_ordering().await;
    let hidden = [
        "row-level",
        "row level",
        "rls",
        "row security",
        "row_security",
        "policy",
    ];
    fixture.expect(&[&hidden]).await;
}

/// Each update and each delete in the tables of the library fails.
pub(super) async fn an_audit_trigger_loses_its_table(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let log = "CREATE TABLE audit_log (changed TEXT); \
        CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
        INSERT INTO audit_log VALUES (TG_TABLE_NAME); RETURN NULL; END $$";
    execute(&fixture.app.pool, log).await;
    let triggers = "DO $$ DECLARE name regclass; BEGIN \
        FOR name IN SELECT oid FROM pg_class WHERE relkind = 'r' AND relname LIKE 'outbox%' LOOP \
        EXECUTE format('CREATE TRIGGER log_change AFTER UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION log_change()', name); \
        COMMIT; END LOOP; END $$";
    execute(&fixture.db.connection, triggers).await;
    execute(&fixture.db.connection, "DROP TABLE audit_log").await;
    fixture.keep_ordering().await;
    fixture
        .watch(&[&["trigger", "audit"]], Course::PilesUp)
        .await;
}

/// The table `stock` has no primary key, so PostgreSQL now refuses to update it.
pub(super) async fn all_tables_are_published_for_replication(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    execute(
        &fixture.db.connection,
        "CREATE PUBLICATION warehouse FOR ALL TABLES",
    )
    .await;
    fixture.keep_ordering().await;
    let refused = ["replica identity", "publication", "publishes"];
    fixture.expect(&[&refused]).await;
}

/// The service keeps `SELECT` and `INSERT`. It cannot update its own report either.
pub(super) async fn updates_of_all_tables_are_revoked(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let harden = format!(
        "DO $$ DECLARE name regclass; BEGIN \
        FOR name IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND relname LIKE 'outbox%' LOOP \
        EXECUTE format('REVOKE UPDATE, DELETE, TRUNCATE, REFERENCES, TRIGGER ON %s FROM {}', name); \
        END LOOP; END $$",
        fixture.role
    );
    execute(&fixture.db.connection, &harden).await;
    fixture.keep_ordering().await;
    let denied = ["permission denied", "privilege"];
    fixture.watch(&[&denied], Course::PilesUp).await;
}

/// The service may only insert, in the library's tables and in its own. It finds no rows.
pub(super) async fn row_level_security_hides_all_tables(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let harden = "DO $$ DECLARE name regclass; BEGIN \
        FOR name IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND relnamespace = 'public'::regnamespace LOOP \
        EXECUTE format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY', name); \
        EXECUTE format('CREATE POLICY append_only ON %s FOR INSERT WITH CHECK (true)', name); \
        COMMIT; END LOOP; END $$";
    execute(&fixture.db.connection, harden).await;
    fixture.keep_ordering().await;
    let hidden = [
        "row-level security",
        "row level security",
        "row security",
        "rls",
        "policy",
    ];
    fixture.expect(&[&hidden]).await;
}
