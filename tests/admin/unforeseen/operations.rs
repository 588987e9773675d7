//! Incidents that a change of permissions, of the network or of the broker causes.

use sea_orm::ConnectionTrait;

use super::scene::{Broker, Course, Scene, execute};

pub(super) async fn the_permissions_on_the_inbox_are_revoked(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    let revoke = format!("REVOKE ALL ON outbox_inbox FROM {}", scene.role);
    execute(&scene.db.connection, &revoke).await;
    scene.keep_ordering().await;
    scene.expect(&[&["permission denied", "privilege"]]).await;
}

/// The process cannot report this error. Only its log has it.
pub(super) async fn the_password_is_rotated(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    let require_passwords = "DO $$ BEGIN EXECUTE format('COPY (VALUES (%L), (%L)) TO %L', 'host all postgres all trust', \
        'host all all all scram-sha-256', current_setting('hba_file')); PERFORM pg_reload_conf(); END $$";
    execute(&scene.db.connection, require_passwords).await;
    let rotate = format!("ALTER ROLE {} PASSWORD 'rose'", scene.role);
    execute(&scene.db.connection, &rotate).await;
    scene.disconnect().await;
    scene.keep_ordering().await;
    scene
        .expect(&[&["sends no heartbeat"], &["read its log"]])
        .await;
}

pub(super) async fn a_firewall_drops_the_packets_to_the_broker(broker: Broker) {
    let mut scene = Scene::open_with(broker, true).await;
    scene.firewall.as_ref().unwrap().pause();
    scene.keep_ordering().await;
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
    scene.expect(&[&peer, &down]).await;
}

pub(super) async fn a_clean_up_deletes_the_subscription(broker: Broker) {
    let mut scene = Scene::open(broker).await;
    if let Some((server, _)) = &scene.nats {
        let stream = server.nats().jetstream().await.get_stream("SHOP").await;
        let stream = stream.unwrap();
        stream.delete_consumer("shop_shipping").await.unwrap();
    } else {
        let delete = "DELETE FROM outbox_queue WHERE consumer = 'shipping'";
        let deleted = scene.db.connection.execute_unprepared(delete).await;
        assert!(deleted.unwrap().rows_affected() > 0);
    }
    scene.keep_ordering().await;
    let gone = [
        "subscription",
        "subscribed",
        "consumer not found",
        "deleted",
        "no consumer",
    ];
    let subject = ["shipping", "shop.orders.placed"];
    scene.watch(&[&subject, &gone], Course::MayHeal).await;
}
