//! Which dead letters block a saga or a key, and which of them a replay by a filter leaves out.

use outbox::{
    DeadKeyPolicy, HandlerError, State,
    admin::{Action, MessageFilter},
    handler, handlers,
    saga::Saga,
};
use outbox_tests::Operate;

use super::{
    batch::{
        Batch, BatchCancelled, DELAY, PATIENCE, PartMade, SLOW, batches, cancel, fork, give_up,
        join, make, make_part, ordered, workshop,
    },
    fixture::{Fixture, Repaired, on_direct_brokers},
    tally::{Change, Opened, Tally, changed, opened, tallies},
};
use crate::consume::cell::Cell;

on_direct_brokers!(
    a_dead_command_blocks_its_saga,
    a_second_start_blocks_nothing_and_needs_its_id,
    a_late_reply_blocks_nothing_and_needs_its_id,
    a_request_whose_asker_has_the_failure_blocks_nothing_and_needs_its_id,
    a_failed_request_blocks_its_key_without_an_asker_or_with_an_explicit_policy,
    a_command_of_an_earlier_run_needs_its_id,
);

/// Asserts that `service` has one letter, which blocks no key and which only its id selects for a replay.
async fn assert_needs_id(fixture: &Fixture, service: &str) {
    let admin = fixture.admin(service);
    let letters = fixture.letters(service).await;
    assert_eq!(letters.len(), 1, "{letters:#?}");
    assert!(!admin.blocks_its_key(letters[0].id).await.unwrap());
    let by_filter = Action::Replay(MessageFilter::default().into());
    let plan = admin.plan(by_filter).await.unwrap();
    assert!(plan.messages().is_empty(), "{plan:#?}");
    let id = letters[0].id.to_string();
    let names_id = |warning: &String| warning.contains(&id);
    assert!(plan.warnings().iter().any(names_id), "{plan:#?}");
    let by_id = Action::Replay(letters[0].id.into());
    assert_eq!(admin.plan(by_id).await.unwrap().messages().len(), 1);
}

async fn a_dead_command_blocks_its_saga(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [tallies()]).await;
    fixture.send(&opened("a")).await;
    fixture.send(&changed("a", Change::AddAndReject(5))).await;
    fixture.send(&changed("a", Change::Add(1))).await;
    assert_eq!(fixture.saga::<Tally>("a").await.0.sum, 0);
    let admin = fixture.admin("shop");
    assert!(admin.discard(MessageFilter::default()).await.unwrap());
    fixture.settle().await;
    assert_eq!(fixture.saga::<Tally>("a").await.0.sum, 1);
    fixture.close([shop]).await;
}

async fn a_second_start_blocks_nothing_and_needs_its_id(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [tallies()]).await;
    fixture.send(&opened("a")).await;
    let another = Opened {
        note: "another".to_owned(),
        ..opened("a")
    };
    fixture.send(&another).await;
    fixture.send(&changed("a", Change::Add(1))).await;
    assert_eq!(fixture.saga::<Tally>("a").await.0.sum, 1);
    assert_needs_id(&fixture, "shop").await;
    fixture.close([shop]).await;
}

#[handler(consumer = "batches")]
async fn join_while_open(made: PartMade, mut batch: Saga<Batch>) -> Result<(), HandlerError> {
    batch.done.push(made.part);
    Ok(())
}

async fn a_late_reply_blocks_nothing_and_needs_its_id(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let consumer = handlers![fork, join_while_open, give_up, cancel];
    let runtimes = [
        fixture.start("shop", [consumer]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    fixture.send(&ordered("7", &[SLOW])).await;
    fixture.send(&BatchCancelled { key: "7".into() }).await;
    fixture.repair();
    fixture.pass(DELAY).await;
    fixture.send(&ordered("7", &[2])).await;
    assert_eq!(fixture.saga("7").await, (Batch::with(&[2]), false));
    assert_needs_id(&fixture, "shop").await;
    fixture.close(runtimes).await;
}

#[handler(consumer = "inspection")]
async fn inspect_part(_: super::batch::MakePart) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the inspector is away"))
}

async fn a_request_whose_asker_has_the_failure_blocks_nothing_and_needs_its_id(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let observer = handlers![inspect_part].ordered().announce_dead_letters();
    let runtimes = [
        fixture.start("shop", [batches()]).await,
        fixture
            .start("factory", [handlers![make_part].ordered()])
            .await,
        fixture.start("inspector", [observer]).await,
    ];
    fixture.send(&ordered("7", &[-1, 2])).await;
    let (batch, _) = fixture.saga::<Batch>("7").await;
    assert_eq!((batch.failures, batch.done), (1, vec![2]));
    assert_needs_id(&fixture, "factory").await;

    // The announcement of an observer is no outcome, so its letter is an ordinary one.
    assert_eq!(fixture.letters("inspector").await.len(), 1);
    let inspector = fixture.admin("inspector");
    assert!(inspector.replay(MessageFilter::default()).await.unwrap());
    fixture.close(runtimes).await;
}

async fn a_failed_request_blocks_its_key_without_an_asker_or_with_an_explicit_policy(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let shop = fixture.start("shop", [batches()]).await;
    let workshop = || handlers![make_part].ordered();
    let blocks = async |index: usize| {
        let letter = fixture.letters("factory").await.remove(index);
        let admin = fixture.admin("factory");
        admin.blocks_its_key(letter.id).await.unwrap()
    };
    let by_default = fixture.start("factory", [workshop()]).await;
    fixture.send(&make("unasked", -1)).await;
    assert!(blocks(0).await);
    by_default.stop().await.unwrap();

    let explicit = workshop().on_dead_event(DeadKeyPolicy::Block);
    let explicit = fixture.start("factory", [explicit]).await;
    fixture.send(&ordered("7", &[-1, 2])).await;
    assert!(blocks(1).await);
    let (batch, _) = fixture.saga::<Batch>("7").await;
    assert_eq!((batch.failures, batch.done), (1, vec![]));
    fixture.close([shop, explicit]).await;
}

#[handler(consumer = "batches")]
async fn cancel_when_repaired(
    _: BatchCancelled,
    mut batch: Saga<Batch>,
    repaired: State<Repaired>,
) -> Result<(), HandlerError> {
    if !*repaired.borrow() {
        return Err(HandlerError::reject("the office is closed"));
    }
    batch.complete();
    Ok(())
}

async fn a_command_of_an_earlier_run_needs_its_id(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let consumer = handlers![fork, join, give_up, cancel_when_repaired];
    let runtimes = [
        fixture.start("shop", [consumer]).await,
        fixture.start("factory", [workshop()]).await,
    ];
    let admin = fixture.admin("shop");
    let all = MessageFilter::default;
    for key in ["by id", "planned early"] {
        fixture.send(&ordered(key, &[SLOW])).await;
        fixture.send(&BatchCancelled { key: key.into() }).await;
    }
    admin.release_key(all()).await.unwrap();
    let letters = fixture.letters("shop").await;
    let early_plan = admin.plan(Action::Replay(letters[1].id.into())).await;
    fixture.pass(PATIENCE).await;
    for key in ["by id", "planned early"] {
        fixture.send(&ordered(key, &[SLOW])).await;
    }
    fixture.repair();

    assert!(!admin.replay(all()).await.unwrap());
    assert!(admin.replay(letters[0].id).await.unwrap());
    fixture.settle().await;
    assert_eq!(fixture.saga("by id").await, (Batch::default(), true));

    // The operator has seen this letter while its run was open.
    admin.apply(&early_plan.unwrap(), "ann", "").await.unwrap();
    fixture.settle().await;
    assert_eq!(
        fixture.saga("planned early").await,
        (Batch::default(), false)
    );
    fixture.assert_dead(&["belongs to an earlier run"]).await;
    fixture.close(runtimes).await;
}
