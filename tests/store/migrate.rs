//! The tables: made once, by the first process, under any name.

use std::time::Duration;

use outbox::{DeadKeyPolicy, SeaOrm, error::StoreErrorKind, migration_sql, store::SeaOrmBuilder};
use outbox_core::store::{HeldReason, PoolKind, RelayStore, RuntimeStore, Store};
use outbox_tests::{
    Database, SqliteFile, TestDatabase, connect, on_databases, on_every_database, run_scripts,
};
use sea_orm::{ConnectionTrait, Statement, TransactionTrait};
use uuid::Uuid;

use super::support::*;

/// The tables and columns that there are, in words.
pub async fn schema(db: &TestDatabase) -> Vec<String> {
    let sql = match db.kind {
        Database::Postgres => {
            "SELECT table_name || '.' || column_name FROM information_schema.columns WHERE table_schema = 'public' \
            UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1"
        }
        Database::MariaDb | Database::MySql => {
            "SELECT CONCAT(table_name, '.', column_name, ' ', column_type, ' ', COALESCE(collation_name, '')) \
            FROM information_schema.columns WHERE table_schema = DATABASE() \
            UNION ALL SELECT CONCAT(index_name, ' ', column_name) FROM information_schema.statistics WHERE table_schema = DATABASE() ORDER BY 1"
        }
        Database::Sqlite => "SELECT COALESCE(sql, '') FROM sqlite_schema ORDER BY 1",
    };
    let statement = Statement::from_string(db.connection.get_database_backend(), sql);
    let rows = db
        .connection
        .query_all_raw(statement)
        .await
        .expect("the schema");
    // SQLite keeps the text of its statements, and writes a new column on the line of the one before.
    let words = |text: String| text.split_whitespace().collect::<String>();
    rows.iter()
        .map(|row| words(row.try_get_by_index(0).expect("text")))
        .collect()
}

/// Uses every table once.
async fn use_all(store: &SeaOrm) {
    let rows = publish(store, &[record(Some("k")), record(None)]).await;
    let lease = lease(store).await;
    store
        .hold(
            &lease,
            &[to_held(&rows[0], HeldReason::Blocked)],
            DeadKeyPolicy::Skip,
        )
        .await
        .expect("hold");
    store.lowest_held(TARGET, &["k"]).await.expect("lowest");
    assert_eq!(held(store, all_held()).await.len(), 1);
    store
        .delete_confirmed(TARGET, &[confirmed_row(&rows[1])])
        .await
        .expect("delete");
    store.backlog(TARGET).await.expect("backlog");
    store.probe_watermark(TARGET, None).await.expect("probe");
    let tx = store.begin(PoolKind::Consumer).await.expect("begin");
    store
        .record_ids(&tx, "a", &[Uuid::now_v7()])
        .await
        .expect("record");
    store.commit(tx).await.expect("commit");
    store.start("a", Uuid::now_v7(), true).await.expect("open");
    store.prune_some(MINUTE, 10).await.expect("prune");
}

/// Asserts that the check and both ways to migrate name `table`, and change nothing.
async fn assert_refused(db: &TestDatabase, table: &str, builder: impl Fn() -> SeaOrmBuilder) {
    let before = schema(db).await;
    let store = builder().build().expect("a store");
    let errors = [
        format!("{:?}", store.migrate().await),
        format!("{:?}", store.check_schema().await),
        format!("{:?}", builder().migrate_with(&db.connection).await),
    ];
    for error in errors {
        assert!(
            error.contains(&format!("`{table}`")) && error.contains("prefix"),
            "{table}: {error}"
        );
    }
    assert_eq!(schema(db).await, before);
}

/// A new table in the first schema of the search path would hide the application's table.
#[tokio::test]
async fn a_table_further_down_the_search_path_is_not_hidden() {
    let db = Database::Postgres.fresh().await;
    run(
        &db.connection,
        "CREATE SCHEMA app; CREATE TABLE app.outbox_event (id BIGINT)",
    )
    .await;
    let url = format!("{}?options=-csearch_path%3Dpublic,app", db.url);
    let db = TestDatabase::on(db.kind, url).await;
    assert_refused(&db, "outbox_event", || {
        SeaOrm::builder(db.connection.clone())
    })
    .await;
}

/// With a schema per tenant, the tables in `public` are those of another installation.
#[tokio::test]
async fn an_installation_further_down_the_search_path_is_not_adopted() {
    let db = Database::Postgres.fresh().await;
    publish(&store(&db).await, &[record(None)]).await;
    run(&db.connection, "CREATE SCHEMA tenant").await;
    let url = format!("{}?options=-csearch_path%3Dtenant,public", db.url);
    let tenant = connect(&url, 2).await.expect("connect");
    let error = format!("{:?}", SeaOrm::new(tenant.clone()).migrate().await);
    assert!(
        error.contains("`public`") && error.contains(".schema(..)"),
        "{error}"
    );
    for (schema, events) in [("tenant", 0), ("public", 1)] {
        let store = SeaOrm::builder(tenant.clone())
            .schema(schema)
            .build()
            .expect("a store");
        assert_eq!(read_ids(&migrated(store).await).await.len(), events);
    }
}

on_every_database! {
    async fn it_says_what_to_run(db: TestDatabase) {
        let store = SeaOrm::new(db.connection.clone());
        let error = store.check_schema().await.expect_err("nothing there");
        assert_eq!(error.kind(), StoreErrorKind::Schema);
        let source = std::error::Error::source(&error).expect("a cause").to_string();
        assert!(source.contains("bus.migrate()") && source.contains("migration_sql"), "{source}");
        migrated(store).await;
        let store = SeaOrm::builder(db.connection.clone()).target("more").build().expect("a store");
        let error = store.check_schema().await.expect_err("a target is missing");
        let source = std::error::Error::source(&error).expect("a cause").to_string();
        assert!(source.contains("outbox_event_more") && source.contains("bus.migrate()"), "{source}");
        use_all(&migrated(store).await).await;
    }

    async fn five_at_a_time_make_one_schema(db: TestDatabase) {
        let tasks: Vec<_> = {
            let mut tasks = Vec::new();
            for _ in 0..5 {
                let store = SeaOrm::new(db.connect(2).await);
                tasks.push(tokio::spawn(async move { store.migrate().await }));
            }
            tasks
        };
        for task in tasks {
            task.await.expect("a task").expect("migrate");
        }
        let together = schema(&db).await;
        let alone = db.kind.fresh().await;
        store(&alone).await;
        assert_eq!(together, schema(&alone).await);
        let migrations = number(&db.connection, "SELECT COUNT(*) FROM outbox_migration WHERE version = 1").await;
        assert_eq!(migrations, 26, "one first version of each table");
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_installation").await, 1);
        use_all(&store(&db).await).await;
    }

    async fn a_table_of_the_application_is_never_adopted(db: TestDatabase) {
        let own = [
            ("TABLE", "outbox_event", "(id BIGINT PRIMARY KEY, body TEXT)"),
            ("TABLE", "outbox_inbox", "(message_id BIGINT, consumer TEXT, processed_at BIGINT)"),
            ("TABLE", "outbox_entity_version", "(consumer TEXT, entity TEXT, version BIGINT)"),
            ("TABLE", "outbox_migration", "(name TEXT)"),
            ("VIEW", "outbox_dead_letter", "AS SELECT 1 AS number"),
        ];
        for (kind, name, definition) in own {
            run(&db.connection, &format!("CREATE {kind} {name} {definition}")).await;
            assert_refused(&db, name, || SeaOrm::builder(db.connection.clone())).await;
            run(&db.connection, &format!("DROP {kind} {name}")).await;
        }
        run(&db.connection, "CREATE TABLE outbox (id BIGINT); CREATE TABLE inbox (id BIGINT)").await;
        run(&db.connection, "CREATE TABLE outbox_event (id BIGINT)").await;
        let prefixed = || SeaOrm::builder(db.connection.clone()).prefix("bus_");
        use_all(&migrated(prefixed().build().expect("a store")).await).await;
        run(&db.connection, "CREATE TABLE bus_outbox_event_mail (seq BIGINT)").await;
        assert_refused(&db, "bus_outbox_event_mail", || prefixed().target("mail")).await;
        run(&db.connection, "DROP TABLE outbox_event").await;
        use_all(&store(&db).await).await;
        run(&db.connection, "INSERT INTO outbox VALUES (1); INSERT INTO inbox VALUES (1)").await;
    }

    async fn the_script_stops_at_a_table_of_the_application(db: TestDatabase) {
        run(&db.connection, "CREATE TABLE outbox_inbox (processed_at BIGINT)").await;
        let script = SeaOrm::new(db.connection.clone()).migration_sql();
        let mut failed = "";
        for statement in script.split(";\n") {
            if db.connection.execute_unprepared(statement).await.is_err() {
                failed = statement;
                break;
            }
        }
        assert!(failed.contains("outbox_inbox") && failed.trim().starts_with("SELECT"), "{failed}");
        assert!(!schema(&db).await.iter().any(|part| part.contains("outbox_inbox_processed")));
    }

    async fn a_dropped_table_and_a_deleted_id_are_reported_and_made_again(db: TestDatabase) {
        let store = store(&db).await;
        for (damage, table) in [("DROP TABLE", "outbox_queue_claim"), ("DELETE FROM", "outbox_installation")] {
            run(&db.connection, &format!("{damage} {table}")).await;
            let error = format!("{:?}", store.check_schema().await);
            assert!(error.contains(table) && error.contains("bus.migrate()"), "{error}");
            migrated(store.clone()).await;
        }
    }

    async fn half_a_schema_is_completed(db: TestDatabase) {
        let statements = migration_sql(db.connection.get_database_backend()).expect("a script");
        for statement in statements.split(";\n").take(3) {
            run(&db.connection, statement).await;
        }
        use_all(&store(&db).await).await;
    }

    async fn the_scripts_of_all_versions_do_the_same(db: TestDatabase) {
        run_scripts(&db, &["v1", "v2", "sagas", "v3", "v3/sagas", "v4"]).await;
        let other = db.kind.fresh().await;
        store(&other).await;
        assert_eq!(schema(&db).await, schema(&other).await);
        SeaOrm::new(db.connection.clone()).check_schema().await.expect("it is up to date");
    }

    async fn the_script_does_the_same(db: TestDatabase) {
        let script = SeaOrm::new(db.connection.clone()).migration_sql();
        assert_eq!(Some(&script), migration_sql(db.connection.get_database_backend()).as_ref());
        // The statements before the first upgrade can be repeated.
        let (repeatable, _) = script.split_once("ALTER TABLE").expect("an upgrade");
        for script in [repeatable, &script] {
            for statement in script.split(";\n").filter(|statement| !statement.trim().is_empty()) {
                run(&db.connection, statement).await;
            }
        }
        let scripted = schema(&db).await;
        let other = db.kind.fresh().await;
        store(&other).await;
        assert_eq!(scripted, schema(&other).await);
        let store = SeaOrm::new(db.connection.clone());
        store.check_schema().await.expect("it is up to date");
        use_all(&store).await;
    }

    /// Inside the user's own migration.
    async fn it_runs_on_a_given_transaction(db: TestDatabase) {
        let store = SeaOrm::new(db.connection.clone());
        let tx = store.begin(PoolKind::User).await.expect("begin");
        SeaOrm::builder(sea_orm::DatabaseConnection::default()).migrate_with(&tx).await.expect("migrate");
        // MySQL commits at each change of a table, so outbox's checked commit would fail.
        tx.into_sea_orm().unwrap().commit().await.expect("commit");
        store.check_schema().await.expect("it is up to date");
        use_all(&store).await;
    }

    async fn names_can_be_chosen(db: TestDatabase) {
        let mut builder = SeaOrm::builder(db.connection.clone()).prefix("Msg").target("Group");
        if db.kind != Database::Sqlite {
            builder = builder.schema("MySchema");
        }
        if db.kind.speaks_mysql() {
            run(&db.connection, "CREATE DATABASE IF NOT EXISTS `MySchema`").await;
        }
        let store = migrated(builder.build().expect("a store")).await;
        use_all(&store).await;
        let tx = store.begin(PoolKind::User).await.expect("begin");
        store.insert((&tx).into(), "Group", &[record(None)]).await.expect("insert");
        store.commit(tx).await.expect("commit");
        assert_eq!(store.read("Group", &everything()).await.expect("read").len(), 1);
        if db.kind.speaks_mysql() {
            run(&db.connection, "DROP DATABASE `MySchema`").await;
        }
        // Beside them, the default ones.
        use_all(&self::store(&db).await).await;
    }
}

on_databases! {
    [sqlite]

    /// Of a file that nobody has used yet. Its mode is changed outside a transaction.
    async fn many_at_a_time_make_one_schema_in_a_new_file(db: TestDatabase) {
        for _ in 0..10 {
            let file = SqliteFile::new();
            let tasks: Vec<_> = (0..8).map(|_| {
                let url = file.url();
                tokio::spawn(async move {
                    let db = sea_orm::Database::connect(url).await.expect("connect");
                    SeaOrm::new(db).migrate().await
                })
            }).collect();
            for task in tasks {
                task.await.expect("a task").expect("migrate");
            }
        }
    }

    /// SQLite refuses at once to change the mode of a file that somebody writes to.
    async fn it_waits_for_whoever_writes_to_a_new_file(db: TestDatabase) {
        let file = SqliteFile::new();
        let connection = connect(&file.url(), 2).await.expect("connect");
        let writing = connection.begin().await.expect("begin");
        run(&writing, "CREATE TABLE orders (number INTEGER)").await;
        let migrating = SeaOrm::new(connection.clone());
        let migrating = migrating.migrate();
        tokio::pin!(migrating);
        let early = tokio::time::timeout(Duration::from_millis(300), &mut migrating).await;
        assert!(early.is_err(), "{early:?}");
        writing.commit().await.expect("commit");
        migrating.await.expect("migrate");
    }
}

on_databases! {
    [postgres, mariadb, mysql]

    async fn no_right_to_create_is_needed_once_it_is_done(db: TestDatabase) {
        store(&db).await;
        // MySQL allows 32 characters.
        let name = &outbox_tests::unique("user")[..32];
        let restricted = match db.kind {
            Database::Postgres => {
                run(&db.connection, &format!("CREATE ROLE {name} LOGIN")).await;
                run(&db.connection, &format!("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {name}")).await;
                db.url.replacen("postgres@", &format!("{name}@"), 1)
            }
            _ => {
                run(&db.connection, &format!("CREATE USER {name}")).await;
                run(&db.connection, &format!("GRANT SELECT, INSERT, UPDATE, DELETE ON *.* TO {name}")).await;
                db.url.replacen("root@", &format!("{name}@"), 1)
            }
        };
        assert_ne!(restricted, db.url);
        let restricted = sea_orm::Database::connect(restricted).await.expect("connect");
        restricted.execute_unprepared("CREATE TABLE x (n INTEGER)").await.expect_err("it has no right to create");
        use_all(&migrated(SeaOrm::new(restricted)).await).await;
    }

    async fn missing_permissions_and_wrong_clocks_are_named(db: TestDatabase) {
        let build = |connection: &sea_orm::DatabaseConnection| SeaOrm::new(connection.clone());
        let warnings = async |store: SeaOrm| {
            let admin = outbox::Bus::new("shop", store).admin();
            let mut warnings = admin.servers().await.expect("the servers")[0].warnings.clone();
            warnings.retain(|hazard| hazard.contains("clock"));
            warnings.extend(admin.check_permissions().await.expect("the permissions"));
            warnings
        };
        migrated(build(&db.connection)).await;
        assert_eq!(warnings(build(&db.connection)).await, [""; 0]);
        let clock = outbox::store::ManualClock::default();
        clock.advance(Duration::from_secs(3600));
        let ahead = SeaOrm::builder(db.connection.clone()).clock(outbox::store::Clock::Manual(clock));
        let [found] = &warnings(ahead.build().expect("a store")).await[..] else { panic!("one wrong clock") };
        assert!(found.contains("differ by 3") && found.contains("seconds"), "{found}");
        // MySQL allows 32 characters.
        let name = &outbox_tests::unique("user")[..32];
        let (create, tables, own) = match db.kind {
            Database::Postgres => (format!("CREATE ROLE {name} LOGIN"), "ALL TABLES IN SCHEMA public", "postgres@"),
            _ => (format!("CREATE USER {name}"), "*.*", "root@"),
        };
        run(&db.connection, &create).await;
        run(&db.connection, &format!("GRANT SELECT, INSERT, UPDATE ON {tables} TO {name}")).await;
        let url = db.url.replacen(own, &format!("{name}@"), 1);
        let restricted = sea_orm::Database::connect(url).await.expect("connect");
        let [found] = &warnings(build(&restricted)).await[..] else { panic!("one missing permission") };
        assert!(found.contains("no right to DELETE in `outbox_event`, `outbox_held`, "), "{found}");
    }
}

on_databases! {
    [postgres]

    async fn a_sequence_that_breaks_the_order_is_refused(db: TestDatabase) {
        let store = store(&db).await;
        run(&db.connection, "ALTER TABLE outbox_event ALTER COLUMN seq SET CACHE 10").await;
        let error = store.check_schema().await.expect_err("cached numbers");
        assert_eq!(error.kind(), StoreErrorKind::Configuration);
        assert!(format!("{error:?}").contains("CACHE 1"), "{error:?}");
    }
}

async fn each_table_has_a_comment(kind: outbox_tests::Database) {
    let db = kind.fresh().await;
    store(&db).await;
    let sql = match kind.speaks_mysql() {
        true => {
            "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_comment = ''"
        }
        false => {
            "SELECT COUNT(*) FROM pg_stat_user_tables WHERE obj_description(relid, 'pg_class') IS NULL"
        }
    };
    assert_eq!(number(&db.connection, sql).await, 0);
}

outbox_tests::test_on!(each_table_has_a_comment: postgres, mariadb, mysql);
