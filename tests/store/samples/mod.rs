//! This build continues the work that older builds have left in their tables. `write` has made the samples with those builds.
//!
//! | meal | what the old build has left |
//! |---|---|
//! | `served` | an ended saga |
//! | `forgotten` | a saga with a handled deadline, and a coming one |
//! | `slow`, `slow and burnt` | a saga whose step retries. This build answers the first, and fails the second |
//! | `cooked`, `burnt` | a saga whose queue has the reply of a step, or its failure |
//! | `unpublished` | the saga's start, in the outbox |

#[allow(unreachable_pub, dead_code, reason = "`writer.rs` uses this file, too")]
mod service;

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, PublishOptions, ReplyError, Running,
    SeaOrm, StartAt, State,
    admin::{Action, DeadLetterSummary, MessageFilter, MessageRef, SagaRef},
    handler, handlers,
    saga::{MaybeEnded, Saga},
    store::ManualClock,
};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database, run_scripts};
use sea_orm::{ConnectionTrait, DatabaseTransaction, Statement};
use serde::{Deserialize, Serialize};

use self::service::{
    AskQuote, Build, Cook, Cooked, HOUR, Import, Meal, Priced, Quote, REQUESTS, record,
};
use super::{migrate::schema, support::run};
use crate::support::shop::{DEADLINE, numbers};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.quotes.refused", key = name)]
struct Refused {
    name: String,
}

#[handler(consumer = "refusals")]
async fn refuse(
    _: Refused,
    mut quote: Saga<Quote>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    quote.asker.fail(&cx, tx, "sold out").await?;
    quote.complete();
    Ok(())
}

#[handler(consumer = "imports")]
async fn import(job: Import, bus: State<Bus>, cx: Context) -> Result<(), HandlerError> {
    let chunk = cx.checkpoint::<u64>().await?.unwrap_or_default() + 1;
    let tx = bus.begin().await?;
    record(&*tx, &format!("{}: chunk {chunk}", job.name)).await?;
    cx.save_checkpoint(&tx, chunk, &chunk).await?;
    Ok(tx.commit().await?)
}

#[handler(consumer = "recounts")]
async fn recount(
    cooked: Cooked,
    _: MaybeEnded<Meal>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    record(tx, &format!("{}: counted", cooked.name)).await
}

#[handler(consumer = "recounts", saga_key = |_| "")]
async fn recount_without_key(_: Cooked, _: MaybeEnded<Meal>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "meals")]
async fn serve_again(
    cooked: Cooked,
    _: MaybeEnded<Meal>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    record(tx, &format!("{}: course {}", cooked.name, cooked.course)).await
}

async fn load(db: &TestDatabase, sample: &str) {
    let name = match db.kind {
        Database::Postgres => "postgres",
        Database::MariaDb | Database::MySql => "mysql",
        Database::Sqlite => "sqlite",
    };
    run_scripts(db, &["v1"]).await;
    run(
        &db.connection,
        "CREATE TABLE effects (effect VARCHAR(100) NOT NULL)",
    )
    .await;
    let script = std::fs::read_to_string(format!(
        "{}/store/samples/{sample}/{name}.sql",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap();
    for statement in script.split_terminator(";\n") {
        run(&db.connection, statement).await;
    }
}

async fn await_effects(db: &TestDatabase, expected: &[&str]) {
    let select = Statement::from_string(
        db.connection.get_database_backend(),
        "SELECT effect FROM effects",
    );
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    eventually("the effects", DEADLINE, async || {
        let rows = db.connection.query_all_raw(select.clone()).await.unwrap();
        let mut effects = Vec::from_iter(
            rows.iter()
                .map(|row| row.try_get_by_index::<String>(0).unwrap()),
        );
        effects.sort_unstable();
        (effects == expected)
            .then_some(())
            .ok_or(format!("{effects:?}"))
    })
    .await;
}

async fn assert_tables_are_as_new(db: &TestDatabase) {
    let new = db.kind.fresh().await;
    SeaOrm::new(new.connection.clone()).migrate().await.unwrap();
    run(
        &new.connection,
        "CREATE TABLE effects (effect VARCHAR(100) NOT NULL)",
    )
    .await;
    let [mut upgraded, mut created] = [schema(db).await, schema(&new).await];
    for parts in [&mut upgraded, &mut created] {
        // SQLite keeps the text of a table, in which the added columns come last.
        parts.retain(|part| !part.starts_with("CREATETABLE\"outbox_saga\""));
    }
    assert_eq!(upgraded, created);
}

/// Checks what the upgraded sample has, and lets the service finish its work. `jobs` are the effects of the sample's jobs.
async fn continue_work(db: &TestDatabase, jobs: &[&str]) {
    assert_tables_are_as_new(db).await;
    let clock = ManualClock::new(service::written_at());
    let bus = service::bus(&db.connection, &clock);
    let admin = bus.admin();
    assert_eq!(
        bus.saga::<Meal>("served")
            .await
            .unwrap()
            .unwrap()
            .state
            .courses,
        2
    );
    let forgotten = admin
        .saga(&SagaRef::new("meal", "forgotten"))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (forgotten.messages.len(), forgotten.summary.deadlines.len()),
        (2, 1)
    );
    assert_eq!(
        admin
            .dead_letters(&MessageFilter::default())
            .await
            .unwrap()
            .len(),
        2
    );
    let cooked = |index: usize| bus.reply::<Cook>(REQUESTS[index]);
    assert_eq!(cooked(0).get().await.unwrap().unwrap().name, "takeaway");
    assert!(matches!(
        cooked(1).get().await,
        Err(ReplyError::DeadLetter(_))
    ));
    assert!(cooked(2).get().await.unwrap().is_none());

    clock.advance(2 * HOUR);
    let runtime = bus.runtime().state(Build::New).state(bus.clone());
    let consumers = [
        service::meals(),
        service::kitchen(),
        service::quotes(),
        service::replies(),
        handlers![refuse],
        handlers![import],
    ];
    let running = consumers
        .into_iter()
        .fold(runtime, outbox::Runtime::consumer)
        .start()
        .await
        .unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish(
        &tx,
        &Priced {
            name: "granted".to_owned(),
            cents: 7,
        },
    )
    .await
    .unwrap();
    bus.publish(
        &tx,
        &Refused {
            name: "refused".to_owned(),
        },
    )
    .await
    .unwrap();
    tx.commit().await.unwrap();

    let mut effects = vec![
        "served: 2 courses",
        "forgotten: reminded",
        "slow: 2 courses",
        "slow and burnt: given up",
        "cooked: 2 courses",
        "burnt: given up",
        "unpublished: 2 courses",
    ];
    effects.extend(jobs);
    await_effects(db, &effects).await;
    assert_eq!(
        cooked(2).wait(DEADLINE).await.unwrap().name,
        "slow takeaway"
    );
    assert_eq!(
        bus.reply::<AskQuote>(REQUESTS[3])
            .wait(DEADLINE)
            .await
            .unwrap()
            .cents,
        7
    );
    let refusal = bus.reply::<AskQuote>(REQUESTS[4]).wait(DEADLINE).await;
    assert!(
        matches!(&refusal, Err(ReplyError::Failed(dead)) if dead.error.as_deref() == Some("sold out") && dead.key.as_deref() == Some("refused")),
        "{refusal:?}"
    );

    running.stop().await.unwrap();
    clock.advance(24 * HOUR);
    let running = bus
        .runtime()
        .consumer(service::meals())
        .start()
        .await
        .unwrap();
    effects.push("forgotten: overdue");
    await_effects(db, &effects).await;
    running.stop().await.unwrap();
}

/// Gives `consumer` a new message for the early saga `served`, with the id of the saga's message at `index`.
async fn repeat_id(db: &TestDatabase, index: usize, consumer: Consumer) -> (Bus, Running) {
    load(db, "early").await;
    let clock = ManualClock::new(service::written_at());
    let bus = service::bus(&db.connection, &clock);
    bus.migrate().await.unwrap();
    let served = bus.admin().saga(&SagaRef::new("meal", "served")).await;
    let options = PublishOptions::new().id(served.unwrap().unwrap().messages[index].message_id);
    // The stream drops a repeated id for a while.
    clock.advance(HOUR / 2);
    let running = bus.runtime().consumer(consumer).start().await.unwrap();
    let tx = bus.begin().await.unwrap();
    let third = Cooked {
        name: "served".to_owned(),
        course: 3,
    };
    bus.publish_with(&tx, &third, options).await.unwrap();
    tx.commit().await.unwrap();
    (bus, running)
}

async fn dead_letter_of(bus: &Bus, key: &str) -> DeadLetterSummary {
    eventually("the dead letter", DEADLINE, async || {
        let letters = bus.admin().dead_letters(&MessageFilter::default()).await;
        letters
            .unwrap()
            .into_iter()
            .find(|letter| letter.key.as_deref() == Some(key))
    })
    .await
}

const JOBS: [&str; 2] = ["import: chunk 1", "import: chunk 2"];

on_every_database! {
    async fn the_first_sagas_continue_after_a_migration(db: TestDatabase) {
        load(&db, "early").await;
        let migrate = async || SeaOrm::new(db.connection.clone()).migrate().await.unwrap();
        tokio::join!(migrate(), migrate(), migrate());
        continue_work(&db, &[]).await;
    }

    /// The stream still has the replies of `served`, which the old build has handled, and that of `cooked`, which it has not.
    async fn a_first_saga_does_not_get_its_messages_again_in_a_new_consumer(db: TestDatabase) {
        load(&db, "early").await;
        let bus = service::bus(&db.connection, &ManualClock::new(service::written_at()));
        bus.migrate().await.unwrap();
        let running = bus.runtime().consumer(handlers![recount].independent_of("meals")).start().await.unwrap();
        let handled = "SELECT COUNT(*) AS number FROM outbox_inbox WHERE consumer = 'shop.recounts'";
        eventually("the four replies", DEADLINE, async || numbers(&db.connection, handled).await == [4]).await;
        running.stop().await.unwrap();
        await_effects(&db, &["served: 2 courses", "forgotten: reminded", "cooked: counted"]).await;
    }

    async fn a_first_saga_gets_another_type_with_the_id_of_its_start(db: TestDatabase) {
        let (_, running) = repeat_id(&db, 0, handlers![recount].independent_of("meals").start_at(StartAt::Now)).await;
        await_effects(&db, &["served: 2 courses", "forgotten: reminded", "served: counted"]).await;
        running.stop().await.unwrap();
    }

    async fn a_first_saga_gets_another_payload_with_the_id_of_a_reply(db: TestDatabase) {
        let (bus, running) = repeat_id(&db, 1, handlers![serve_again]).await;
        let letter = dead_letter_of(&bus, "served").await;
        assert_eq!(letter.reason, "reused-id");
        bus.admin().run(Action::Replay(letter.id.into()), "ann", "").await.unwrap();
        await_effects(&db, &["served: 2 courses", "forgotten: reminded", "cooked: course 1", "served: course 3"]).await;
        running.stop().await.unwrap();
    }

    async fn a_reply_that_cannot_find_its_first_saga_is_a_dead_letter(db: TestDatabase) {
        load(&db, "early").await;
        let bus = service::bus(&db.connection, &ManualClock::new(service::written_at() + 2 * HOUR));
        bus.migrate().await.unwrap();
        let runtime = bus.runtime().state(Build::New).consumer(service::kitchen());
        let running = runtime.consumer(handlers![recount_without_key].independent_of("meals")).start().await.unwrap();
        // The old build has answered `cooked`. This build answers the old request of `slow`, which names no asker.
        for key in ["cooked", "slow"] {
            let letter = dead_letter_of(&bus, key).await;
            assert!(letter.error.contains("`saga_key`"), "{}", letter.error);
        }
        running.stop().await.unwrap();
    }

    /// The early build has not recorded which handlers take a saga or reply, and no newer process has run yet.
    async fn an_operator_can_act_before_the_first_start(db: TestDatabase) {
        load(&db, "early").await;
        let clock = ManualClock::new(service::written_at());
        let bus = service::bus(&db.connection, &clock);
        bus.migrate().await.unwrap();
        let problems = format!("{:?}", bus.admin().overview().await.problems);
        assert!(!problems.contains("no handler takes them"), "{problems}");

        bus.admin().run(Action::Cancel(MessageRef::from(REQUESTS[2]).into()), "ann", "").await.unwrap();
        clock.advance(2 * HOUR);
        let runtime = bus.runtime().state(Build::New).consumer(service::kitchen());
        let running = runtime.consumer(service::replies()).start().await.unwrap();
        let outcome = bus.reply::<Cook>(REQUESTS[2]).wait(DEADLINE).await.map(drop);
        assert!(matches!(&outcome, Err(ReplyError::Failed(dead)) if dead.reason == "cancelled"), "{outcome:?}");
        running.stop().await.unwrap();
    }

    async fn the_first_sagas_continue_after_the_scripts(db: TestDatabase) {
        load(&db, "early").await;
        run_scripts(&db, &["early", "early/sagas", "v3", "v3/sagas", "v4"]).await;
        continue_work(&db, &[]).await;
    }

    async fn the_sagas_and_jobs_of_version_2_continue_after_a_migration(db: TestDatabase) {
        load(&db, "v2").await;
        SeaOrm::new(db.connection.clone()).migrate().await.unwrap();
        continue_work(&db, &JOBS).await;
    }

    async fn the_sagas_and_jobs_of_version_2_continue_after_the_scripts(db: TestDatabase) {
        load(&db, "v2").await;
        run_scripts(&db, &["v3", "v3/sagas", "v4"]).await;
        continue_work(&db, &JOBS).await;
    }
}
