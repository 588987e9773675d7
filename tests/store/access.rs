//! Anonymous roles cannot use the tables.

use outbox::{Bus, SeaOrm};
use outbox_tests::{
    Database, Postgres, TestDatabase, chain, connect, run_scripts, test_on, unique,
};

use super::support::{number, run};

fn role(prefix: &str) -> String {
    unique(prefix).replace('-', "_").to_lowercase()[..30].to_owned()
}

/// Returns a database as hosts with an HTTP API set it up, and its anonymous role.
async fn hosted() -> (TestDatabase, String) {
    let db = Database::Postgres.fresh().await;
    let anon = role("anon");
    let setup = format!(
        "CREATE ROLE {anon}; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {anon}; \
         ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO {anon}; \
         ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; CREATE TABLE outbox_of_the_shop (id BIGINT)"
    );
    run(&db.connection, &setup).await;
    (db, anon)
}

/// Counts the tables and sequences that `role` can read.
async fn readable(db: &TestDatabase, role: &str) -> i64 {
    let sql = format!(
        "SELECT COUNT(*) FROM pg_class WHERE relname LIKE '%outbox%' AND relkind IN ('r', 'S') \
         AND has_table_privilege('{role}', oid, 'SELECT')"
    );
    number(&db.connection, &sql).await
}

#[tokio::test]
async fn each_way_to_migrate_closes_the_tables() {
    for way in [
        "migrate",
        "migrate_with",
        "migration_sql",
        "scripts",
        "other build",
    ] {
        let (db, anon) = hosted().await;
        let plain = || SeaOrm::builder(db.connection.clone());
        let named = || plain().schema("Bus").prefix("shop_").target("mail");
        match way {
            "migrate" => named().build().unwrap().migrate().await.unwrap(),
            "migrate_with" => named().migrate_with(&db.connection).await.unwrap(),
            "migration_sql" => run(&db.connection, &named().build().unwrap().migration_sql()).await,
            "scripts" => {
                run_scripts(&db, &["v1", "v2", "v3", "v4"]).await;
                assert_eq!(readable(&db, &anon).await, 1);
                run_scripts(&db, &["sagas", "v3/sagas"]).await;
            }
            _ => {
                plain()
                    .target("mail")
                    .build()
                    .unwrap()
                    .migrate()
                    .await
                    .unwrap();
                let open = format!("GRANT ALL ON outbox_saga, outbox_event_mail TO {anon}");
                run(&db.connection, &open).await;
                plain()
                    .without_sagas()
                    .build()
                    .unwrap()
                    .migrate()
                    .await
                    .unwrap();
            }
        }
        assert_eq!(
            readable(&db, &anon).await,
            1,
            "{way}: only the application's table"
        );
    }
}

async fn the_start_refuses_open_tables_with_the_statement_that_closes_them(kind: Database) {
    // A member of `pg_read_all_data` can read each database of its server, so no other test may use that server.
    let server = match kind {
        Database::Postgres => Some(Postgres::start().await),
        _ => None,
    };
    let db = match &server {
        Some(server) => TestDatabase::on(kind, server.create_database().await).await,
        None => kind.fresh().await,
    };
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let anon = role("anon");
    let group = role("staff");
    // `migrate` revokes the first kind. The second kind also concerns the application.
    let (mut own, wider) = if kind == Database::Postgres {
        run(
            &db.connection,
            &format!("CREATE ROLE {anon}; CREATE ROLE {group}"),
        )
        .await;
        let own = vec![
            format!("GRANT SELECT (payload) ON outbox_held TO {anon}"),
            format!("GRANT TRUNCATE ON outbox_inbox TO {anon}"),
            format!("GRANT UPDATE ON SEQUENCE outbox_event_seq_seq TO {anon}"),
        ];
        let wider = vec![
            format!("GRANT pg_read_all_data TO {anon}"),
            format!(
                "GRANT ALL ON outbox_event TO {group} WITH GRANT OPTION; SET ROLE {group}; \
                 GRANT INSERT ON outbox_event TO {anon}; RESET ROLE"
            ),
            format!("GRANT {group} TO {anon}"),
        ];
        (own, wider)
    } else {
        run(&db.connection, &format!("CREATE USER ''@'{anon}'")).await;
        let own = vec![
            format!("GRANT SELECT (payload) ON outbox_held TO ''@'{anon}'"),
            format!("GRANT DROP ON outbox_inbox TO ''@'{anon}'"),
        ];
        (own, vec![format!("GRANT SELECT ON * TO ''@'{anon}'")])
    };
    if kind != Database::MySql {
        own.push("GRANT INSERT ON outbox_event TO PUBLIC".to_owned());
    }
    for grant in own.iter().chain(&wider) {
        run(&db.connection, grant).await;
        if wider.contains(grant) {
            bus.migrate().await.unwrap();
        }
        let refused = chain(&bus.runtime().start().await.expect_err(grant));
        let problems = bus.admin().overview().await.problems;
        let is_reported = problems
            .iter()
            .any(|it| !it.is_notice() && it.to_string().contains("REVOKE"));
        assert!(is_reported, "{grant}: {problems:?}");
        run(
            &db.connection,
            refused.rsplit_once("run: ").expect(&refused).1,
        )
        .await;
        bus.check_schema().await.expect(grant);
    }
    for grant in &own {
        run(&db.connection, grant).await;
    }
    bus.migrate().await.unwrap();
    bus.runtime().start().await.unwrap().stop().await.unwrap();
}
test_on!(the_start_refuses_open_tables_with_the_statement_that_closes_them: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_locks_out_no_service() {
    let db = Database::Postgres.fresh().await;
    let owner = Bus::new("shop", db.connection.clone());
    owner.migrate().await.unwrap();
    let chat = role("anon_chat");
    let all = "ALL ON ALL TABLES IN SCHEMA public";
    run(
        &db.connection,
        &format!("CREATE ROLE {chat} LOGIN; GRANT {all} TO {chat}"),
    )
    .await;
    owner.migrate().await.unwrap();
    let url = db.url.replacen("postgres@", &format!("{chat}@"), 1);
    let service = Bus::new("shop", connect(&url, 2).await.unwrap());
    service.migrate().await.unwrap();
    let running = service.runtime().start().await.unwrap();

    // A running process has its rights only as a member of `PUBLIC`.
    run(
        &db.connection,
        &format!("GRANT {all} TO PUBLIC; REVOKE {all} FROM {chat}"),
    )
    .await;
    for bus in [&owner, &service] {
        bus.migrate().await.unwrap();
        service.admin().backlog().await.unwrap();
        assert!(chain(&bus.check_schema().await.unwrap_err()).contains("FROM PUBLIC"));
    }
    run(&db.connection, &format!("GRANT {all} TO {chat}")).await;
    owner.migrate().await.unwrap();
    service.check_schema().await.unwrap();
    running.stop().await.unwrap();
}
