//! A cluster of three nodes. `.ci/full` runs this.

use outbox::RabbitMq;
use outbox_tests::{RabbitMqServer, eventually};
use tokio::net::{TcpListener, TcpStream};

use super::support::{CUSTOMERS, SOON, Service, await_health, mails};

/// A load balancer that chooses the first node that is up. Returns its URL.
async fn balancer(urls: [String; 3]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("amqp://{}", listener.local_addr().unwrap());
    let nodes: [std::net::SocketAddr; 3] =
        urls.map(|it| it.trim_start_matches("amqp://").parse().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(
                    &mut client,
                    &mut TcpStream::connect(&nodes[..]).await?,
                )
                .await
            });
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: `.ci/full cluster` runs it"]
async fn each_node_dies_and_no_effect_is_lost_doubled_or_reordered() {
    let first = Box::pin(RabbitMqServer::start()).await;
    let (second, third) = (
        Box::pin(first.add_node()).await,
        Box::pin(first.add_node()).await,
    );
    let nodes = [&first, &second, &third];
    let broker = RabbitMq::connect(balancer(nodes.map(RabbitMqServer::url)).await)
        .await
        .unwrap();
    let shop = Service::new("shop", &broker).await;
    let processes = [
        shop.start(mails().ordered()).await,
        shop.start(mails().ordered()).await,
    ];
    for (node, start) in nodes.into_iter().zip((0..).step_by(1000)) {
        eventually("three replicas", SOON, async || {
            first
                .control(&["list_queues", "online"])
                .await
                .matches('@')
                .count()
                == 3
        })
        .await;
        shop.place(start..start + 900).await;
        eventually("the first orders", SOON, async || {
            shop.mailed().await.len() as i64 > start
        })
        .await;
        node.kill();
        shop.place(start + 900..start + 1000).await;
        shop.await_mails(0..start + 1000).await;
        node.restart().await;
        node.control(&["await_startup"]).await;
    }
    for running in processes {
        // A failover is no loss.
        await_health(&running).await;
        running.stop().await.unwrap();
    }
    shop.await_mails(0..3000).await;
    let mailed = shop.mailed().await;
    assert!(
        (0..CUSTOMERS).all(|customer| mailed
            .iter()
            .filter(|it| *it % CUSTOMERS == customer)
            .is_sorted()),
        "{mailed:?}"
    );
}
