//! A durable's new leader reports an empty backlog until it has counted the messages.
//!
//! That moment is too short for a test to meet. So the server passes the requests for the durable's state to the test, which
//! answers as a new leader of a cluster does.

use futures_util::StreamExt;
use outbox_core::broker::SubscribingBroker;
use outbox_tests::{NatsConfig, NatsServer};
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{publish, publisher, shop, spec};

const MAPPING: &str = r#"mappings: { "$JS.API.CONSUMER.INFO.SHOP.c": "state" }"#;

/// Returns the server's state of the durable `c`, or its answer for a missing durable.
async fn real_state(client: &async_nats::Client) -> Value {
    let ask = async |request: &str| {
        let answer = client.request(format!("$JS.API.CONSUMER.{request}"), "".into());
        serde_json::from_slice::<Value>(&answer.await.unwrap().payload).unwrap()
    };
    match ask("LIST.SHOP").await["consumers"].get(0) {
        Some(state) => state.clone(),
        None => ask("INFO.SHOP.missing").await,
    }
}

#[tokio::test]
async fn a_new_leader_does_not_hide_the_backlog() {
    let server = NatsServer::start_with(NatsConfig::default().extra(MAPPING)).await;
    let client = server.nats().connect().await;
    let mut requests = client.subscribe("state").await.unwrap();
    client.flush().await.unwrap();
    let (elect, mut elected) = tokio::sync::mpsc::unbounded_channel::<Value>();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let mut state = real_state(&client).await;
            if let Ok(cluster) = elected.try_recv() {
                state["num_pending"] = 0.into();
                state["cluster"] = cluster;
            }
            let answer = client.publish(request.reply.unwrap(), state.to_string().into());
            answer.await.unwrap();
        }
    });
    let broker = shop().connect(server.nats().url()).await.unwrap();
    publish(&publisher(&broker).await, "shop.a", "a").await;
    let subscription = broker.subscribe(&spec("c", &["shop.a"])).await.unwrap();

    let now = OffsetDateTime::now_utc();
    let since = |time: OffsetDateTime| json!({ "leader": "one", "leader_since": time.format(&Rfc3339).unwrap() });
    let named = |leader: &str| json!({ "leader": leader });
    for (leaders, pending) in [
        // During an election, the answers name no leader.
        (vec![json!({}), json!({})], 1),
        (vec![since(now)], 1),
        (vec![named("one")], 1),
        (vec![named("one"), named("two")], 1),
        // A leader that repeats its answer is believed, and so is one that was elected long ago.
        (vec![named("one"), named("one")], 0),
        (vec![since(now - time::Duration::MINUTE)], 0),
    ] {
        for leader in &leaders {
            elect.send(leader.clone()).unwrap();
        }
        let backlog = subscription.pending().await.unwrap();
        assert_eq!(backlog.pending, pending, "{leaders:?}");
    }
}
