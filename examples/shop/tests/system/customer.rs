//! A customer with a browser at each web instance.

use std::time::{Duration, Instant};

use axum::{
    body::Body,
    http::{Request, StatusCode},
};
use futures_util::StreamExt;
use hyper_util::{client::legacy, rt::TokioExecutor};
use serde_json::{Value, json};
use shop::{events::Status, http::Client};
use tokio::time::sleep;

/// How long a customer or a browser waits before it tries again.
const PAUSE: Duration = Duration::from_millis(700);

#[derive(Debug)]
pub(super) struct Visit {
    pub(super) order_id: i64,
    /// The shop has said that the order is cancelled.
    pub(super) cancelled: bool,
    /// Per web instance, the statuses of the connection that brought the final one.
    pub(super) pages: [Vec<Status>; 2],
}

/// Of eight customers, one cancels, one has an expired card, and one wants a piano.
pub(super) async fn visit(number: usize, webs: [String; 2]) -> Visit {
    let item = if number % 8 == 2 { "piano" } else { "kettle" };
    let card = if number % 8 == 1 { "expired" } else { "valid" };
    let quantity = if item == "piano" { 1 } else { 1 + number % 3 };
    let order = json!({ "item": item, "quantity": quantity, "card": card });
    let web = &webs[number % 2];
    let (status, order) = post(&format!("{web}/orders"), &order).await;
    assert_eq!(status, StatusCode::CREATED);
    let order_id = order["id"].as_i64().unwrap();

    let cancel = async {
        let url = format!("{web}/orders/{order_id}/cancel");
        number.is_multiple_of(8) && post(&url, &Value::Null).await.0 == StatusCode::OK
    };
    let (cancelled, first, second) =
        tokio::join!(cancel, watch(&webs[0], order_id), watch(&webs[1], order_id));
    Visit {
        order_id,
        cancelled,
        pages: [first, second],
    }
}

/// Tries until the shop answers.
async fn post(url: &str, body: &Value) -> (StatusCode, Value) {
    loop {
        let request = Request::post(url).header("content-type", "application/json");
        let request = request.body(Body::from(body.to_string())).unwrap();
        match Client::default().send(request).await {
            Ok(answer) if !answer.status().is_server_error() => {
                return (
                    answer.status(),
                    serde_json::from_slice(answer.body()).unwrap_or_default(),
                );
            }
            _ => sleep(PAUSE).await,
        }
    }
}

/// Reads the stream of an order until its status is final. Like a browser, it connects again only if the stream ends.
async fn watch(web: &str, order_id: i64) -> Vec<Status> {
    let client = legacy::Client::builder(TokioExecutor::new()).build_http::<Body>();
    let url = format!("{web}/orders/{order_id}/status");
    loop {
        if let Ok(answer) = client.get(url.parse().unwrap()).await {
            assert_eq!(answer.status(), StatusCode::OK);
            let mut chunks = Body::new(answer.into_body()).into_data_stream();
            let mut text = String::new();
            while let Some(Ok(chunk)) = chunks.next().await {
                text += str::from_utf8(&chunk).unwrap();
                let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
                let statuses: Vec<Status> = data
                    .filter_map(|data| serde_json::from_str(data).ok())
                    .collect();
                if statuses.last() >= Some(&Status::Paid) {
                    return statuses;
                }
            }
        }
        sleep(PAUSE).await;
    }
}

/// Orders with a request that waits. Only a shop that is too slow answers before the payment.
pub(super) async fn check_out(web: &str) {
    let (order, began) = (
        json!({ "item": "kettle", "quantity": 1, "card": "valid" }),
        Instant::now(),
    );
    match post(&format!("{web}/checkout"), &order).await {
        (StatusCode::ACCEPTED, _) => assert!(began.elapsed() >= Duration::from_secs(8)),
        (status, order) => assert_eq!(
            (status, &order["status"]),
            (StatusCode::CREATED, &json!("paid"))
        ),
    }
}
