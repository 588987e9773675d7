//! Debezium's engine, with the settings in `docs/brokers/kafka.md`. Only `tests/debezium/run` starts it.

use outbox_tests::{Child, TestDatabase, eventually};
use sea_orm::{ConnectionTrait, DbBackend, Statement};

use super::{DEADLINE, record::Record};

const HEARTBEATS: &str = "__debezium-heartbeat.";

/// The connector's settings, and the lines that put several subjects in one topic.
pub(super) fn documented_settings() -> [&'static str; 2] {
    let page = include_str!("../../../docs/brokers/kafka.md");
    let blocks = page.split("```properties\n").skip(1);
    let blocks: Vec<_> = blocks.map(|it| it.split_once("```").unwrap().0).collect();
    blocks.try_into().expect("two blocks of settings")
}

pub(super) struct Engine<'a> {
    process: Child,
    db: &'a TestDatabase,
    slot: &'static str,
}

impl<'a> Engine<'a> {
    /// Returns when the engine has read the existing rows, and reads the log.
    pub(super) async fn start(
        jars: &str,
        db: &'a TestDatabase,
        slot: &'static str,
        settings: &str,
    ) -> Self {
        let url = url::Url::parse(&db.url).unwrap();
        let settings = format!(
            "name=test\ntopic.prefix=test\n\
             database.hostname={}\ndatabase.port={}\ndatabase.user={}\ndatabase.dbname={}\n\
             offset.storage=org.apache.kafka.connect.storage.MemoryOffsetBackingStore\noffset.flush.interval.ms=1000\n{settings}\nslot.name={slot}",
            url.host_str().unwrap(),
            url.port().unwrap(),
            url.username(),
            &url.path()[1..]
        );
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/debezium/Engine.java");
        let process = Child::spawn(
            "java",
            &["-cp", &format!("{jars}/*"), program, &settings],
            &[],
        );
        process.line_with(HEARTBEATS, DEADLINE).await;
        Self { process, db, slot }
    }

    /// Waits for `count` records besides the heartbeats.
    pub(super) async fn records(&self, count: usize) -> Vec<Record> {
        eventually("Debezium's records", DEADLINE, async || {
            let lines = self.process.lines();
            let lines = lines.iter().filter(|line| !line.starts_with(HEARTBEATS));
            let records: Vec<_> = lines.map(|line| Record::from_engine(line)).collect();
            (records.len() >= count)
                .then_some(records)
                .ok_or_else(|| self.process.printed())
        })
        .await
    }

    /// Waits until the engine has written its position.
    pub(super) async fn await_offsets(file: &std::path::Path) {
        eventually("the offsets", DEADLINE, async || {
            std::fs::metadata(file).is_ok_and(|it| it.len() > 100)
        })
        .await;
    }

    /// Checks that PostgreSQL can remove the log of other tables while no event is published.
    pub(super) async fn releases_the_log(&self) {
        let query = async |sql: &str| {
            let statement = Statement::from_string(DbBackend::Postgres, sql);
            self.db.connection.query_one_raw(statement).await.unwrap()
        };
        query("CREATE TABLE others AS SELECT 1 AS number").await;
        let now = query("SELECT pg_current_wal_lsn()::text").await.unwrap();
        let sql = format!(
            "SELECT 1 FROM pg_replication_slots WHERE slot_name = '{}' AND confirmed_flush_lsn >= '{}'",
            self.slot,
            now.try_get_by_index::<String>(0).unwrap()
        );
        eventually("the slot to advance", DEADLINE, async || query(&sql).await).await;
        let others = "SELECT 1 FROM pg_publication_tables WHERE tablename <> 'outbox_event'";
        assert!(
            query(others).await.is_none(),
            "the publication has other tables"
        );
    }
}
