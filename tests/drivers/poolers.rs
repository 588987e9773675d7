//! A pooler that cannot work is refused by name, whatever the URL says about the cache of statements.

use outbox::{Bus, SeaOrm, handler, handlers, store::SeaOrmBuilder};
use outbox_tests::{PgBouncer, Postgres, chain, connect, eventually};
use sea_orm::ConnectionTrait;
use sqlx::{Executor, PgConnection};

use super::support::{CREATE_EFFECTS, Placed, effect, effects, place};
use crate::support::shop::DEADLINE;

const NO_CACHE: &str = "?statement-cache-capacity=0";

#[handler(consumer = "shipping")]
async fn ship(order: Placed, connection: &mut PgConnection) -> sqlx::Result<()> {
    connection.execute(effect(order.number)).await.map(drop)
}

fn own_connections(builder: SeaOrmBuilder) -> SeaOrmBuilder {
    builder.max_connections(6)
}

/// Starts a service behind a pooler with `settings`, and lets it handle some orders. Returns the error of its start.
async fn serve(
    postgres: &Postgres,
    settings: &str,
    parameters: &str,
    configure: fn(SeaOrmBuilder) -> SeaOrmBuilder,
) -> Result<(), String> {
    let pooler = PgBouncer::start_with(postgres.port(), settings).await;
    let direct_url = postgres.server().create_database().await;
    let direct = connect(&direct_url, 2).await.unwrap();
    direct.execute_unprepared(CREATE_EFFECTS).await.unwrap();
    SeaOrm::new(direct.clone()).migrate().await.unwrap();
    let mut url = url::Url::parse(pooler.server().url()).unwrap();
    url.set_path(url::Url::parse(&direct_url).unwrap().path());
    let pool = connect(&format!("{url}{parameters}"), 6).await.unwrap();
    let bus = Bus::new("shop", configure(SeaOrm::builder(pool)).build().unwrap());
    let started = bus.runtime().consumer(handlers![ship]).start().await;
    let running = started.map_err(|error| chain(&error))?;
    place(&bus, 1..=20).await;
    eventually("the effects", DEADLINE, async || {
        effects(&direct).await.len() == 20
    })
    .await;
    running.stop().await.unwrap();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pgbouncer_without_prepared_statements_is_refused_by_name() {
    let postgres = Postgres::start().await;
    for parameters in ["", NO_CACHE] {
        let settings = "pool_mode = transaction\nmax_prepared_statements = 0";
        for configure in [own_connections, SeaOrmBuilder::share_connections] {
            let served = serve(&postgres, settings, parameters, configure).await;
            let error = served.unwrap_err();
            assert!(
                error.contains("PgBouncer") && error.contains("max_prepared_statements"),
                "{error}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pgbouncer_that_can_work_does_so_without_a_cache_of_statements() {
    let postgres = Postgres::start().await;
    for settings in [
        "pool_mode = transaction\nmax_prepared_statements = 200",
        "pool_mode = session\nmax_prepared_statements = 0",
    ] {
        serve(&postgres, settings, NO_CACHE, own_connections)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_connections_behind_a_pgbouncer_need_a_cache_of_statements() {
    let postgres = Postgres::start().await;
    let shared = SeaOrmBuilder::share_connections;
    let settings = "pool_mode = transaction\nmax_prepared_statements = 200";
    let error = serve(&postgres, settings, NO_CACHE, shared)
        .await
        .unwrap_err();
    assert!(
        error.contains("remove `statement-cache-capacity=0`"),
        "{error}"
    );
    serve(&postgres, settings, "", shared).await.unwrap();
    serve(&postgres, "pool_mode = session", NO_CACHE, shared)
        .await
        .unwrap();
}
