//! How long an operator waits for a page of the dashboard while very much waits and fails.

use std::time::{Instant, SystemTime};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use outbox::{
    broker::StreamPosition,
    dashboard::{Access, Operator, Role, dashboard},
};
use outbox_core::{
    broker::{DeadLetter, DeadReason, WireMessage},
    store::{OutboxRow, QueueStore},
    wire,
};
use sea_orm::ConnectionTrait;
use tower::ServiceExt;
use uuid::Uuid;

use crate::{
    Outcome, Plan,
    event::PLAIN,
    report::{Figure, Report},
    world::World,
};

/// Dead letters that are written one by one. The others are copies of them.
const SEED: usize = 500;
const PAGES: [(&str, &str); 3] = [
    ("/", "overview"),
    ("/dead-letters", "causes of dead letters"),
    ("/messages?state=blocked", "blocked messages"),
];

fn letter(number: usize) -> Outcome<DeadLetter> {
    let now = SystemTime::now();
    let row = OutboxRow {
        seq: 0,
        id: Uuid::now_v7(),
        event_type: "placed".to_owned(),
        version: 1,
        subject: "bench.placed".to_owned(),
        key: Some(format!("customer-{number}")),
        headers: String::new(),
        payload: vec![b'0'; 300].into(),
        occurred_at: now,
        attempts: 0,
    };
    let message: WireMessage = wire::outgoing(&row, "bench")?;
    Ok(DeadLetter {
        consumer: "shipping".to_owned(),
        origin: StreamPosition {
            stream: "BENCH".to_owned(),
            sequence: number as u64 + 1,
            stored_at: now,
        },
        message,
        reason: DeadReason::Rejected,
        error: format!("no carrier ships order {number} to \"zone {}\"", number % 7),
        first_error: None,
        attempts: 3,
        deliveries: 3,
        replays: 0,
        first_failed_at: None,
        dead_at: now,
    })
}

/// Copies the rows of a table until it has so many.
async fn multiply(world: &World, table: &str, columns: &str, copied: &str, rows: i64) -> Outcome {
    loop {
        let there = world.count(table).await?;
        if there >= rows {
            return Ok(());
        }
        let left = rows - there;
        let copied = copied.replace("{there}", &there.to_string());
        let sql =
            format!("INSERT INTO {table} ({columns}) SELECT {copied} FROM {table} LIMIT {left}");
        world.db.execute_unprepared(&sql).await?;
    }
}

async fn fetch(app: &Router, page: &str) -> Outcome {
    let request = Request::get(page).body(Body::empty())?;
    let response = app.clone().oneshot(request).await?;
    if !response.status().is_success() {
        return Err(format!("{page}: {}", response.status()).into());
    }
    to_bytes(response.into_body(), usize::MAX).await?;
    Ok(())
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let rows = i64::try_from(plan.rows * 10)?;
    world.fill(1000, PLAIN).await?;
    let message = "message_id, event_type, event_version, subject, ordering_key, headers, payload, occurred_at, service, attempts, first_error";
    multiply(world, "outbox_event", message, message, rows).await?;
    for number in 0..SEED {
        world
            .bus
            .store()
            .dead_letter(&world.bus.broker(), &letter(number)?, None, None)
            .await?;
    }
    let others = "service, consumer, message_id, subject, headers, payload, stored_at, replays, reason, error, first_error, \
                      attempts, deliveries, first_failed_at, dead_at, origin_stream";
    let columns = format!("fingerprint, state, origin_seq, {others}");
    let copied = format!("gen_random_uuid(), state, origin_seq + {{there}}, {others}");
    multiply(world, "outbox_dead_letter", &columns, &copied, rows / 10).await?;
    // As autovacuum would have done within a minute.
    world
        .db
        .execute_unprepared("ANALYZE outbox_dead_letter")
        .await?;
    world.vacuum().await?;
    let access = Access::from_fn(|_| {
        Some(Operator {
            name: "ann".to_owned(),
            role: Role::Admin,
        })
    });
    let app = dashboard(world.bus.admin().broker(world.broker.clone()), access);
    for (page, name) in PAGES {
        fetch(&app, page).await?;
        let mut times = Vec::new();
        for _ in 0..plan.rounds {
            let began = Instant::now();
            fetch(&app, page).await?;
            times.push(began.elapsed().as_secs_f64() * 1000.0);
        }
        let scenario = format!("dashboard, {rows} events wait");

        report.add(Figure::new(world.name(), &scenario, name, "ms").of(times));
    }
    world.empty("outbox_event").await?;
    world.empty("outbox_dead_letter").await
}
