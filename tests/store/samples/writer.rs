//! Runs the service with an old build, and prints its rows as SQL. `write` compiles this program.

#![allow(dead_code)]

mod service;

use std::time::Duration;

use outbox::{Bus, Consumer, PublishOptions, store::ManualClock};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, DbBackend, Statement};
use service::*;

async fn texts(db: &DatabaseConnection, sql: &str) -> Vec<String> {
    let rows = db
        .query_all_raw(Statement::from_string(db.get_database_backend(), sql))
        .await
        .unwrap();
    rows.iter()
        .map(|row| row.try_get_by_index(0).unwrap())
        .collect()
}

/// Runs `consumers` until the tables that count messages have not changed for three seconds.
async fn run(bus: &Bus, db: &DatabaseConnection, consumers: impl IntoIterator<Item = Consumer>) {
    let runtime = bus.runtime().state(Build::Old).state(bus.clone());
    let running = consumers
        .into_iter()
        .fold(runtime, |runtime, consumer| runtime.consumer(consumer))
        .start()
        .await
        .unwrap();
    let mut last = Vec::new();
    loop {
        tokio::time::sleep(Duration::from_secs(3)).await;
        let rows = ["event", "held", "inbox", "queue_message", "attempt"]
            .map(|table| format!("SELECT '{table}' FROM outbox_{table}"));
        let now = texts(db, &rows.join(" UNION ALL ")).await;
        if now == std::mem::replace(&mut last, now.clone()) {
            break;
        }
    }
    running.stop().await.unwrap();
}

async fn order(bus: &Bus, names: &[&str]) {
    let tx = bus.begin().await.unwrap();
    for name in names {
        bus.publish(
            &tx,
            &MealOrdered {
                name: name.to_string(),
            },
        )
        .await
        .unwrap();
    }
    tx.commit().await.unwrap();
}

#[cfg(feature = "jobs")]
mod jobs {
    use outbox::{Context, HandlerError, State, handler, handlers};

    use super::*;

    #[handler(consumer = "imports")]
    async fn import(job: Import, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
        assert_eq!(cx.checkpoint::<u64>().await?, None);
        let tx = bus.begin().await?;
        record(&*tx, &format!("{}: chunk 1", job.name)).await?;
        cx.save_checkpoint(&tx, &1_u64).await?;
        tx.commit().await?;
        Err(HandlerError::retry_after("the file is locked", HOUR))
    }

    /// Leaves a job at its checkpoint, and a cancelled job that its consumer has not seen.
    pub async fn write(bus: &Bus, db: &DatabaseConnection) {
        let publish = async |name: &str| {
            let tx = bus.begin().await.unwrap();
            let id = bus
                .publish(
                    &tx,
                    &Import {
                        name: name.to_owned(),
                    },
                )
                .await
                .unwrap();
            tx.commit().await.unwrap();
            id
        };
        publish("import").await;
        run(bus, db, [handlers![import]]).await;
        let id = publish("cancelled import").await;
        run(bus, db, []).await;
        let tx = bus.begin().await.unwrap();
        let _ = bus.cancel(&tx, id).await.unwrap();
        tx.commit().await.unwrap();
    }
}

async fn dump(db: &DatabaseConnection) {
    let backend = db.get_database_backend();
    let tables = texts(
        db,
        "SELECT DISTINCT CONCAT(table_name, '') FROM outbox_migration ORDER BY 1",
    )
    .await;
    let own = tables
        .iter()
        .map(String::as_str)
        .filter(|table| !["outbox_migration", "outbox_installation"].contains(table));
    for table in own.chain(["effects"]) {
        // Each query returns the name of a column, a blank, and the SQL that writes the column's value as a literal.
        let columns = texts(db, &match backend {
            DbBackend::Postgres => format!(
                "SELECT column_name || ' quote_nullable(' || column_name || ')' FROM information_schema.columns \
                 WHERE table_name = '{table}' ORDER BY ordinal_position"
            ),
            DbBackend::MySql => format!(
                "SELECT CAST(CONCAT(column_name, ' ', IF(data_type LIKE '%blob' OR data_type LIKE '%binary', \
                 CONCAT('COALESCE(CONCAT(''X'', QUOTE(HEX(`', column_name, '`))), ''NULL'')'), CONCAT('QUOTE(`', column_name, '`)'))) AS CHAR) \
                 FROM information_schema.columns WHERE table_schema = DATABASE() AND extra NOT LIKE '%GENERATED' AND table_name = '{table}' ORDER BY ordinal_position"
            ),
            _ => format!("SELECT name || ' quote(' || name || ')' FROM pragma_table_info('{table}')"),
        })
        .await;
        let (names, literals): (Vec<_>, Vec<_>) = columns
            .iter()
            .map(|column| column.split_once(' ').unwrap())
            .unzip();
        let overriding = if backend == DbBackend::Postgres {
            " OVERRIDING SYSTEM VALUE"
        } else {
            ""
        };
        let row = format!("CONCAT_WS(', ', {})", literals.join(", "));
        let row = if backend == DbBackend::MySql {
            format!("CAST({row} AS CHAR)")
        } else {
            row
        };
        let rows = texts(db, &format!("SELECT {row} FROM {table}"))
            .await
            .join("),\n(")
            .replace("XNULL", "NULL");
        if !rows.is_empty() {
            println!(
                "INSERT INTO {table} ({}){overriding} VALUES\n({rows});",
                names.join(", ")
            );
        }
    }
    if backend == DbBackend::Postgres {
        let sequences = "SELECT format('SELECT setval(%L, %s);', sequencename, last_value) FROM pg_sequences WHERE last_value > 0";
        texts(db, sequences)
            .await
            .iter()
            .for_each(|statement| println!("{statement}"));
    }
}

#[tokio::main]
async fn main() {
    let url = std::env::args().nth(1).unwrap();
    let mut db = Database::connect(&url).await.unwrap();
    if db.get_database_backend() != DbBackend::Sqlite {
        db.execute_unprepared("CREATE DATABASE sample")
            .await
            .unwrap();
        db = Database::connect(format!("{}/sample", url.rsplit_once('/').unwrap().0))
            .await
            .unwrap();
    }
    db.execute_unprepared("CREATE TABLE effects (effect VARCHAR(100) NOT NULL)")
        .await
        .unwrap();
    let bus = bus(&db, &ManualClock::new(written_at()));
    bus.migrate().await.unwrap();
    let all = || [meals(), kitchen(), quotes(), replies()];
    run(&bus, &db, all()).await;

    order(&bus, &["served", "forgotten", "slow", "slow and burnt"]).await;
    let tx = bus.begin().await.unwrap();
    let with_id = |id| PublishOptions::new().id(id);
    for (name, id) in ["takeaway", "takeaway burnt", "slow takeaway"]
        .into_iter()
        .zip(REQUESTS)
    {
        let _ = bus
            .request_with(
                &tx,
                &Cook {
                    name: name.to_owned(),
                    course: 1,
                },
                with_id(id),
            )
            .await
            .unwrap();
    }
    for (name, id) in [("granted", REQUESTS[3]), ("refused", REQUESTS[4])] {
        let _ = bus
            .request_with(
                &tx,
                &AskQuote {
                    name: name.to_owned(),
                },
                with_id(id),
            )
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();
    run(&bus, &db, all()).await;

    order(&bus, &["cooked", "burnt"]).await;
    run(&bus, &db, [meals()]).await;
    run(&bus, &db, [kitchen()]).await;
    #[cfg(feature = "jobs")]
    jobs::write(&bus, &db).await;
    order(&bus, &["unpublished"]).await;
    dump(&db).await;
}
