//! The brokers behave as the trait says: JetStream on a real server, and the one in the database.

use outbox_core::{
    broker::{Publisher, PublishingBroker, WireMessage},
    conformance::Setup,
};
use outbox_tests::unique;
use uuid::Uuid;

mod jetstream {
    use outbox_nats::{JetStream, StreamSpec};
    use outbox_tests::shared_nats;

    use super::*;

    async fn setup() -> Setup<JetStream> {
        let prefix = unique("conf");
        let broker = JetStream::builder()
            .stream(StreamSpec::new(&prefix, [format!("{prefix}.>")]))
            .dead_letters(format!("{prefix}_DLQ"), format!("dlq_{prefix}"))
            .connect(shared_nats().await.url())
            .await
            .expect("connect");
        Setup::new(broker, prefix)
    }

    outbox_core::broker_conformance!(setup);

    #[tokio::test]
    async fn a_repeat_is_recognised() {
        let setup = setup().await;
        let publisher = setup.broker.publisher().await.expect("a publisher");
        let message = WireMessage {
            id: Some(Uuid::new_v4()),
            subject: format!("{}.orders.placed", setup.prefix),
            ..WireMessage::default()
        };
        let first = publisher.publish(message.clone()).await.expect("published");
        let again = publisher.publish(message).await.expect("published");
        assert_eq!((first.duplicate, again.duplicate), (false, true));
    }
}

/// The broker in the database, on each kind of database.
macro_rules! database {
    ($($name:ident: $kind:ident,)*) => {
        $(mod $name {
            use outbox::{SeaOrm, broker::DatabaseBroker};
            use outbox_core::store::Store;
            use outbox_tests::Database;

            use super::*;

            async fn setup() -> Setup<DatabaseBroker> {
                let db = Database::$kind.fresh().await;
                let store = SeaOrm::new(db.connection.clone());
                store.migrate().await.expect("migrate");
                // The database is there for as long as the process.
                Box::leak(Box::new(db));
                Setup::new(store.broker(), unique("conf"))
            }

            outbox_core::broker_conformance!(setup);
        })*
    };
}

database! {
    postgres: Postgres,
    mariadb: MariaDb,
    mysql: MySql,
    sqlite: Sqlite,
}
