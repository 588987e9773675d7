//! Incidents that a change of permissions, of the network or of the broker causes.

use sea_orm::ConnectionTrait;

use super::fixture::{Broker, Course, Fixture, execute};

pub(super) async fn the_permissions_on_the_inbox_are_revoked(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let revoke = format!("REVOKE ALL ON outbox_inbox FROM {}", fixture.role);
    execute(&fixture.db.connection, &revoke).await;
    fixture.keep_ordering().await;
    fixture.expect(&[&["permission denied", "privilege"]]).await;
}

/// The process cannot report this error. Only its log has it.
pub(super) async fn the_password_is_rotated(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    let require_passwords = "DO $$ BEGIN EXECUTE format('COPY (VALUES (%L), (%L)) TO %L', 'host all postgres all trust', \
        'host all all all scram-sha-256', current_setting('hba_file')); PERFORM pg_reload_conf(); END $$";
    execute(&fixture.db.connection, require_passwords).await;
    let rotate = format!("ALTER ROLE {} PASSWORD 'rose'", fixture.role);
    execute(&fixture.db.connection, &rotate).await;
    fixture.disconnect().await;
    fixture.keep_ordering().await;
    fixture
        .expect(&[&["sends no heartbeat"], &["read its log"]])
        .await;
}

pub(super) async fn a_firewall_drops_the_packets_to_the_broker(broker: Broker) {
    let mut fixture = Fixture::open_with(broker, true).await;
    fixture.firewall.as_ref().unwrap().pause();
    fixture.keep_ordering().await;
    let peer = match broker {
        Broker::Nats => ["broker", "nats"],
        Broker::Database => ["process", "instance"],
    };
    let down = [
        "reach",
        "connect",
        "timed out",
        "timeout",
        "not answer",
        "no heartbeat",
        "not reported",
    ];
    fixture.expect(&[&peer, &down]).await;
}

pub(super) async fn a_clean_up_deletes_the_subscription(broker: Broker) {
    let mut fixture = Fixture::open(broker).await;
    if let Some((server, _)) = &fixture.nats {
        let stream = server.nats().jetstream().await.get_stream("SHOP").await;
        let stream = stream.unwrap();
        stream.delete_consumer("shop_shipping").await.unwrap();
    } else {
        let delete = "DELETE FROM outbox_queue WHERE consumer = 'shipping'";
        let deleted = fixture.db.connection.execute_unprepared(delete).await;
        assert!(deleted.unwrap().rows_affected() > 0);
    }
    fixture.keep_ordering().await;
    let gone = [
        "subscription",
        "subscribed",
        "consumer not found",
        "deleted",
        "no consumer",
    ];
    let subject = ["shipping", "shop.orders.placed"];
    fixture.watch(&[&subject, &gone], Course::MayHeal).await;
}
