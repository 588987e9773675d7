//! How the transactions of a message begin, and what they leave on their connections.

use outbox::{
    AnyTransaction, HandlerError, Isolation, PublishOptions,
    middleware::{Caller, prepare},
    with_tenant,
};
use outbox_tests::unique;
use sea_orm::{ConnectionTrait, DbErr, raw_sql};

use super::support::{Run, consumers};
use crate::consume::{cell::Cell, world::World};

on_both_brokers!(libraries:
    each_transaction_of_a_message_is_prepared,
    one_function_prepares_the_application_and_its_handlers,
    the_next_message_finds_the_search_path_and_the_role_as_they_were,
    a_transaction_has_the_chosen_isolation_level,
);
on_both_brokers!(all: a_failed_preparation_runs_no_statement_of_the_handler);

async fn set_tenant(tx: &AnyTransaction, caller: &Caller) -> Result<(), DbErr> {
    let tenant = caller.tenant().unwrap_or("nobody");
    // It appends, so that a second call would show.
    let sql = raw_sql!(
        Postgres,
        "SELECT set_config('app.tenant', concat(current_setting('app.tenant', true), {tenant}), true)"
    );
    tx.execute_raw(sql).await.map(drop)
}

fn note_setting() -> Run {
    Run::note("current_setting('app.tenant')")
}

async fn each_transaction_of_a_message_is_prepared(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    let runtime = world
        .runtime_of([])
        .layer_in_transaction(prepare(set_tenant));
    let runtime = consumers(cell)
        .into_iter()
        .fold(runtime, outbox::Runtime::consumer);
    let running = world.start_as_it_is(runtime).await;
    for tenant in ["a", "b"] {
        world
            .commit_as(tenant, &note_setting(), PublishOptions::new())
            .await;
    }
    world.expect_notes(&["a", "a", "a", "b", "b", "b"]).await;
    running.stop().await.unwrap();
}

async fn one_function_prepares_the_application_and_its_handlers(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus.prepare_transactions(set_tenant)).await;
    with_tenant("route", || world.execute_on(&world.bus, note_setting())).await;
    let [at_once, late, chunks] = consumers(cell);
    let running = world
        .serve([
            at_once.layer_in_transaction(prepare(set_tenant)),
            late,
            chunks,
        ])
        .await;
    world
        .commit_as("a", &note_setting(), PublishOptions::new())
        .await;
    world.expect_notes(&["a", "a", "a", "route"]).await;
    running.stop().await.unwrap();
}

async fn a_failed_preparation_runs_no_statement_of_the_handler(cell: Cell) {
    async fn refuse(tx: &AnyTransaction, caller: &Caller) -> Result<(), HandlerError> {
        tx.execute_unprepared("SELECT 1").await?;
        match caller.tenant() {
            Some("blocked") => Err(HandlerError::reject("the tenant is blocked")),
            _ => Ok(()),
        }
    }

    let world = World::with_notes(cell, |bus| bus).await;
    let runtime = world.runtime_of(consumers(cell));
    let running = world
        .start_as_it_is(runtime.layer_in_transaction(prepare(refuse)))
        .await;
    for tenant in ["blocked", "free"] {
        world
            .commit_as(tenant, &Run::note("'{tenant}'"), PublishOptions::new())
            .await;
    }
    world
        .until("three letters", async || {
            world.dead_letters().await.len() == 3
        })
        .await;
    for letter in world.dead_letters().await {
        assert_eq!(
            (letter.reason.as_str(), letter.attempts),
            ("rejected", 1),
            "{letter:?}"
        );
    }
    world.expect_notes(&["free"; 3]).await;
    running.stop().await.unwrap();
}

async fn the_next_message_finds_the_search_path_and_the_role_as_they_were(cell: Cell) {
    const EACH: usize = 20;
    let world = World::with_notes(cell, |bus| bus).await;
    let role = unique("tenant");
    world
        .run(&format!(
            "CREATE SCHEMA acme; CREATE TABLE acme.notes (note TEXT); CREATE ROLE {role}; GRANT USAGE ON SCHEMA acme, public TO {role};
             GRANT ALL ON ALL TABLES IN SCHEMA acme, public TO {role}"
        ))
        .await;
    let running = world.serve(consumers(cell)).await;
    let note = Run::note("current_user");
    let leaking = Run::new(&format!(
        "SET search_path = acme, public; SET ROLE {role}; {}",
        note.sql
    ));
    for (run, handled) in [(&leaking, 3 * EACH), (&note, 6 * EACH)] {
        for _ in 0..EACH {
            world.commit(run, PublishOptions::new()).await.unwrap();
        }
        world
            .until("the inbox rows", async || {
                world.count("public.outbox_inbox").await == handled as i64
            })
            .await;
    }
    world.expect_notes(&["postgres"; 3 * EACH]).await;
    let of_role = format!("acme.notes WHERE note = '{role}'");
    assert_eq!(world.count(&of_role).await, 3 * EACH as i64);
    running.stop().await.unwrap();
}

async fn a_transaction_has_the_chosen_isolation_level(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    let level = || Run::note("current_setting('transaction_isolation')");
    for (bus, expected) in [
        (
            world.bus.with_isolation(Isolation::Serializable),
            "serializable",
        ),
        (
            world.bus.with_isolation(Isolation::RepeatableRead),
            "repeatable read",
        ),
        (world.bus.clone(), "read committed"),
    ] {
        world.execute_on(&bus, level()).await;
        world.take_notes(&[expected]).await;
    }
    let strict = consumers(cell)
        .map(|consumer| consumer.options(|it| it.isolation(Isolation::Serializable)));
    let running = world.serve(strict).await;
    world.commit(&level(), PublishOptions::new()).await.unwrap();
    world.expect_notes(&["serializable"; 3]).await;
    running.stop().await.unwrap();
}
