//! The brokers behave as the trait says: JetStream on a real server, and the one in the database.

pub(crate) mod dead_letters;
pub(crate) mod fixture;
pub(crate) mod subscribing;

use outbox::Broker;
use outbox_core::{
    broker::{PublishingBroker, WireMessage},
    conformance::Setup,
};
use outbox_tests::{Database, unique};
use uuid::Uuid;

use self::fixture::Fixture;

/// Makes a test of each check of subscriptions and dead letters. `queued` leaves out those that do not apply to RabbitMQ.
macro_rules! checks {
    ($fixture:path) => {
        checks!($fixture, queued);
        checks! { @ $fixture, subscribing:
            messages_arrive_unchanged_and_in_order
            a_new_consumer_starts_where_it_says
            pending_counts_waiting_and_unsettled
            a_pull_with_an_end_leaves_nothing_open
        }
        checks!(@ $fixture, dead_letters: the_oldest_unsettled_message_is_known);
    };
    ($fixture:path, queued) => {
        checks! { @ $fixture, subscribing:
            acknowledged_and_terminated_messages_do_not_return
            an_unsettled_message_returns_after_the_ack_wait
            progress_extends_the_ack_wait
            a_message_is_handed_back_with_its_delay
            a_delayed_message_blocks_nothing
            demand_is_never_exceeded
            nothing_is_fetched_ahead
            a_dropped_pull_loses_nothing
            consumers_are_independent
            other_subjects_are_not_delivered
            closing_hands_back
            clones_share_everything
            handles_outlive_their_subscription
        }
        checks! { @ $fixture, dead_letters:
            two_replays_at_once_are_one
            a_dead_letter_is_stored_once_and_complete
            an_unknown_number_is_no_letter
            letters_of_two_consumers_are_apart
            a_replay_brings_the_original_back
            a_replay_can_die_again
            a_replay_is_redelivered_like_any_message
            a_discarded_letter_is_gone
            letters_are_listed_in_pages
        }
    };
    (@ $fixture:path, $part:ident: $($check:ident)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $check() {
            $crate::conformance::$part::$check($fixture().await).await;
        }
    )*};
}
#[cfg(feature = "rabbitmq")]
pub(crate) use checks;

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

    async fn fixture() -> Fixture {
        let Setup { broker, prefix, .. } = setup().await;
        Fixture::open(Database::Sqlite, Some(Broker::new(broker)), prefix).await
    }

    outbox_core::broker_conformance!(setup, publishing);
    checks!(fixture);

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

/// JetStream in each layout of the harness.
#[cfg(feature = "all")]
mod layouts {
    use outbox::JetStream;
    use outbox_tests::{NatsLayout, NatsSystem};

    use super::*;

    async fn open(layout: NatsLayout) -> (JetStream, NatsSystem) {
        let system = NatsSystem::start(layout).await;
        let builder = system.builder().stream(system.stream("CONF", "conf.>"));
        (
            builder.connect(system.url()).await.expect("connect"),
            system,
        )
    }

    macro_rules! layouts {
        ($($name:ident: $layout:ident,)*) => {
            $(mod $name {
                use super::*;

                async fn fixture() -> Fixture {
                    let (broker, system) = open(NatsLayout::$layout).await;
                    Fixture::open(Database::Sqlite, Some(Broker::new(broker)), "conf".to_owned()).await.on(system)
                }

                async fn setup() -> Setup<JetStream> {
                    let (broker, system) = open(NatsLayout::$layout).await;
                    // The servers have to outlive this function.
                    std::mem::forget(system);
                    Setup::new(broker, "conf")
                }

                outbox_core::broker_conformance!(setup, publishing);
                checks!(fixture);
            })*
        };
    }

    layouts! {
        leaf: Leaf,
        two_domains: TwoDomains,
        tls_cluster: TlsCluster,
        mixed_versions: MixedVersions,
        limited_account: LimitedAccount,
        slow_link: SlowLink,
    }
}

/// The broker in the database, on each kind of database.
macro_rules! database {
    ($($name:ident: $kind:ident,)*) => {
        $(mod $name {
            use super::*;

            async fn fixture() -> Fixture {
                Fixture::open(Database::$kind, None, unique("conf")).await
            }

            async fn setup() -> Setup<Broker> {
                // The database has to outlive this function.
                let fixture = Box::leak(Box::new(fixture().await));
                Setup::new(fixture.broker.clone(), &fixture.prefix)
            }

            outbox_core::broker_conformance!(setup, publishing);
            checks!(fixture);
        })*
    };
}

database! {
    postgres: Postgres,
    mariadb: MariaDb,
    mysql: MySql,
    sqlite: Sqlite,
}
