//! Each kind of entity counts its own versions, also beside the versions that release 0.1 has stored.

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, State, handler, handlers,
    health::{ProblemKind, Severity},
};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::support::shop::{DEADLINE, Running, numbers};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.entities.changed")]
struct Changed {
    /// The number by which a test recognises this event's effect.
    number: i64,
    is_product: bool,
    id: String,
    version: u64,
}

fn product(number: i64, id: &str, version: u64) -> Changed {
    Changed {
        number,
        is_product: true,
        id: id.to_owned(),
        version,
    }
}

fn customer(number: i64, id: &str, version: u64) -> Changed {
    Changed {
        is_product: false,
        ..product(number, id, version)
    }
}

/// Records the event's number. The number of an event that is ignored is negated.
#[handler(consumer = "search")]
async fn index(event: Changed, tx: &DatabaseTransaction, cx: Context) -> anyhow::Result<()> {
    let kind = if event.is_product {
        "product"
    } else {
        "customer"
    };
    let is_next = cx.is_next(tx, (kind, &event.id), event.version).await?;
    let number = if is_next { event.number } else { -event.number };
    tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({number})"))
        .await?;
    Ok(())
}

struct Search {
    db: TestDatabase,
    bus: Bus,
}

impl Search {
    async fn open(db: TestDatabase) -> Self {
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        let search = Self { db, bus };
        search
            .run("CREATE TABLE effects (number BIGINT NOT NULL)")
            .await;
        search
    }

    async fn run(&self, sql: &str) {
        self.db.connection.execute_unprepared(sql).await.unwrap();
    }

    fn start(&self, consumer: Consumer) -> Running {
        Running::start(self.bus.runtime().consumer(consumer))
    }

    async fn publish(&self, event: &Changed) {
        let tx = self.bus.begin().await.unwrap();
        self.bus.publish(&tx, event).await.unwrap();
        tx.commit().await.unwrap();
    }

    async fn outcome(&self, number: i64) -> Option<bool> {
        let sql = format!("SELECT number FROM effects WHERE ABS(number) = {number}");
        let found = numbers(&self.db.connection, &sql).await;
        found.first().map(|number| *number > 0)
    }

    /// Waits for the event's handler, and returns whether it has applied the event.
    async fn has_applied(&self, number: i64) -> bool {
        eventually("the event is handled", DEADLINE, async || {
            self.outcome(number).await.ok_or("not yet")
        })
        .await
    }

    async fn applies(&self, event: Changed) -> bool {
        self.publish(&event).await;
        self.has_applied(event.number).await
    }

    /// The statement with which release 0.1 stores an entity's first version.
    async fn old_build_inserts(&self, id: &str, version: u64) {
        self.run(&format!(
            "INSERT INTO outbox_entity_version (version, consumer, entity) VALUES ({version}, 'shop.search', '{id}')"
        ))
        .await;
    }

    /// The statement with which release 0.1 stores a later version.
    async fn old_build_updates(&self, id: &str, version: u64) {
        self.run(&format!(
            "UPDATE outbox_entity_version SET version = {version} WHERE entity = '{id}'"
        ))
        .await;
    }

    async fn old_build_reads(&self, id: &str) -> Vec<i64> {
        let sql = format!(
            "SELECT version AS number FROM outbox_entity_version WHERE consumer = 'shop.search' AND entity = '{id}'"
        );
        numbers(&self.db.connection, &sql).await
    }
}

async fn until_health_says(running: &Running, advice: &str) {
    eventually("the advice in the health report", DEADLINE, async || {
        let problems = running.health.report().problems;
        problems
            .iter()
            .filter_map(|problem| problem.error())
            .any(|error| error.contains(advice))
    })
    .await;
}

on_every_database! {
    async fn entities_of_two_kinds_with_one_id_count_their_own_versions(db: TestDatabase) {
        let search = Search::open(db).await;
        let running = search.start(handlers![index]);
        for (first, id) in [(0, "7".to_owned()), (10, "é".repeat(127))] {
            assert!(search.applies(product(first + 1, &id, 1)).await);
            assert!(search.applies(customer(first + 2, &id, 1)).await);
            assert!(search.applies(customer(first + 3, &id, 2)).await);
            assert!(search.applies(product(first + 4, &id, 2)).await);
            assert!(!search.applies(customer(first + 5, &id, 2)).await);
            assert!(!search.applies(product(first + 6, &id, 1)).await);
        }
        running.stop().await;
    }

    async fn a_version_without_a_kind_waits_until_a_kind_inherits_it(db: TestDatabase) {
        let search = Search::open(db).await;
        search.old_build_inserts("7", 3).await;
        let running = search.start(handlers![index]);
        search.publish(&product(1, "7", 3)).await;
        search.publish(&product(2, "7", 4)).await;
        until_health_says(&running, r#"add `.inherit_versions("product")`"#).await;
        search.publish(&customer(3, "7", 1)).await;
        assert!(search.applies(product(4, "8", 1)).await, "other ids do not wait");
        for number in 1..=3 {
            assert_eq!(search.outcome(number).await, None);
        }
        running.stop().await;

        let running = search.start(handlers![index].inherit_versions("product"));
        assert!(!search.has_applied(1).await);
        assert!(search.has_applied(2).await);
        assert!(search.has_applied(3).await);
        running.stop().await;
    }

    async fn an_old_build_counts_the_same_versions_as_the_inheriting_kind(db: TestDatabase) {
        let search = Search::open(db).await;
        let running = search.start(handlers![index].inherit_versions("product"));
        assert!(search.applies(customer(1, "7", 1)).await);
        assert_eq!(search.old_build_reads("7").await, [0; 0], "it would drop version 1 of the product");
        assert!(search.applies(product(2, "7", 1)).await);
        assert_eq!(search.old_build_reads("7").await, [1]);
        search.old_build_updates("7", 2).await;
        assert!(!search.applies(product(3, "7", 2)).await);
        assert!(search.applies(product(4, "7", 3)).await);
        assert!(search.applies(customer(5, "7", 2)).await);
        assert_eq!(search.old_build_reads("7").await, [3]);
        running.stop().await;
    }
}

/// The old build's version 2 can be that of a customer.
#[tokio::test]
async fn a_version_that_an_old_build_adds_later_drops_no_event() {
    let search = Search::open(Database::Sqlite.fresh().await).await;
    let running = search.start(handlers![index]);
    assert!(search.applies(product(1, "7", 1)).await);
    assert_eq!(search.old_build_reads("7").await, [1]);
    search.old_build_updates("7", 2).await;
    search.publish(&product(2, "7", 2)).await;
    until_health_says(&running, "inherit_versions").await;
    running.stop().await;

    let running = search.start(handlers![index].inherit_versions("customer"));
    assert!(search.has_applied(2).await);
    running.stop().await;
}

#[tokio::test]
async fn an_entity_or_version_that_cannot_be_stored_is_refused() -> Result<(), HandlerError> {
    let search = Search::open(Database::Sqlite.fresh().await).await;
    let (cx, tx) = (Context::test(), search.bus.begin().await?);
    for (entity, version, advice) in [
        (("product", "7"), 0, "if your versions begin at 0, add 1"),
        (("product", "7"), u64::MAX, "must be from 1 to"),
        (("", "7"), 1, "use 1 to 64 ASCII letters"),
        (("product", ""), 1, "must have 1 to 255 bytes"),
        (("product", "7\u{1f}customer"), 1, "U+001F"),
    ] {
        let error = cx.is_newer(&tx, entity, version).await.unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
    tx.commit().await?;
    let two_heirs = handlers![index]
        .inherit_versions("product")
        .inherit_versions("customer");
    let error = search
        .bus
        .runtime()
        .consumer(two_heirs)
        .start()
        .await
        .unwrap_err();
    assert!(
        format!("{error:?}").contains("call `inherit_versions` once"),
        "{error:?}"
    );
    Ok(())
}

/// With a stored version, only the first instance would apply the event.
#[tokio::test]
async fn a_consumer_on_every_instance_stores_no_versions() {
    #[handler(consumer = "cache", max_attempts = 1)]
    async fn refresh(
        event: Changed,
        db: State<sea_orm::DatabaseConnection>,
        cx: Context,
    ) -> anyhow::Result<()> {
        let tx = sea_orm::TransactionTrait::begin(&db.0).await?;
        let result = cx.is_newer(&tx, ("product", event.id), event.version).await;
        let is_refused = matches!(result, Err(outbox::error::VersionError::EveryInstance));
        let number = if is_refused {
            -event.number
        } else {
            event.number
        };
        tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({number})"))
            .await?;
        Ok(tx.commit().await?)
    }
    let search = Search::open(Database::Postgres.fresh().await).await;
    let runtime = search.bus.runtime().state(search.db.connection.clone());
    let running = runtime
        .consumer(handlers![refresh].on_every_instance())
        .start()
        .await
        .unwrap();
    assert!(!search.applies(product(1, "7", 1)).await);
    running.stop().await.unwrap();
}

/// Without a key, the consumer would handle the events in any order.
#[tokio::test]
async fn an_ordered_consumer_without_any_key_is_refused() {
    let search = Search::open(Database::Sqlite.fresh().await).await;
    let error = search
        .bus
        .runtime()
        .consumer(handlers![index].ordered())
        .start()
        .await
        .unwrap_err();
    assert!(
        format!("{error:?}").contains("add `key = field`"),
        "{error:?}"
    );
}

/// A wait that begins again with each new text of the error would never be reported, and would never end.
#[tokio::test]
async fn a_missing_version_is_reported_although_the_errors_text_changes() {
    #[handler(consumer = "search")]
    async fn explain(event: Changed, tx: &DatabaseTransaction, cx: Context) -> anyhow::Result<()> {
        let is_next = cx.is_next(tx, ("product", event.id), event.version).await;
        anyhow::Context::context(is_next, format!("delivery {}", cx.deliveries()))?;
        Ok(())
    }
    let search = Search::open(Database::Sqlite.fresh().await).await;
    let running = search.start(handlers![explain]);
    search.publish(&product(1, "7", 2)).await;
    eventually("an error in the health report", DEADLINE, async || {
        let problems = running.health.report().problems;
        problems.iter().any(|problem| {
            problem.kind() == ProblemKind::Retrying && problem.severity() == Severity::Error
        })
    })
    .await;
    running.stop().await;
}
