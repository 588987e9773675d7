//! A deadline belongs to its saga, and ends with it.

use std::time::Duration;

use outbox::{
    HandlerError,
    error::Unavailable,
    handler, handlers,
    middleware::{self, Delivery, Next},
    saga::{SagaEntry, SagaState},
};
use outbox_tests::{TestDatabase, on_every_database};
use serde::{Deserialize, Serialize};

use super::tally::{
    Change, Changed, Desk, Reminder, change, changed, open, opened, remind, tallies,
};

const HOUR: Duration = Duration::from_hours(1);

fn reminding(key: &str, label: &str, delay: Duration) -> Changed {
    changed(key, Change::Remind(label.to_owned(), delay))
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "bystander")]
struct Bystander {}

#[handler(consumer = "bystanders")]
async fn watch(_: Reminder, saga: SagaEntry<Bystander>) -> Result<(), HandlerError> {
    saga.or_start(|| Bystander {});
    Ok(())
}

on_every_database! {
    async fn only_the_latest_deadline_of_an_open_saga_is_published(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies(), handlers![watch]]).await;
        for (key, next) in [
            ("kept", changed("kept", Change::Add(1))),
            ("replaced", reminding("replaced", "second", 2 * HOUR)),
            ("cancelled", changed("cancelled", Change::CancelReminder)),
            ("ended", changed("ended", Change::Close)),
        ] {
            desk.send(&opened(key)).await;
            desk.send(&reminding(key, key, HOUR)).await;
            desk.send(&next).await;
        }
        desk.test.settle_within(HOUR - Duration::from_secs(1)).await.unwrap();
        assert_eq!(desk.tally("kept").await.reminders, [""; 0]);
        desk.test.settle().await.unwrap();

        assert_eq!(desk.tally("kept").await.reminders, ["kept"]);
        assert_eq!(desk.tally("replaced").await.reminders, ["second"]);
        let open = desk.test.bus().admin().open_sagas(Some("tally"), 10).await.unwrap();
        assert!(open.iter().all(|saga| saga.deadlines.is_empty()), "{open:?}");
        assert_eq!(desk.test.published::<Reminder>().await.unwrap().len(), 2);
        let bystanders = desk.test.bus().admin().open_sagas(Some("bystander"), 10).await;
        assert_eq!(bystanders.unwrap(), [], "the deadline of another saga starts nothing");
        desk.assert_dead(&[]).await;
        desk.stop().await;
    }

    async fn a_deadline_that_is_already_on_its_way_is_dropped(db: TestDatabase) {
        let hold = middleware::from_fn(async |_: Delivery, _: Next| Err(Unavailable::with_delay("not yet", HOUR)));
        let desk = Desk::open(&db, [handlers![open, change], handlers![remind].named("reminders").layer(hold)]).await;
        for (key, next) in [
            ("kept", changed("kept", Change::Add(1))),
            ("replaced", reminding("replaced", "second", Duration::ZERO)),
            ("cancelled", changed("cancelled", Change::CancelReminder)),
            ("ended", changed("ended", Change::Close)),
        ] {
            desk.send(&opened(key)).await;
            desk.send(&reminding(key, key, Duration::ZERO)).await;
            desk.send(&next).await;
        }
        assert_eq!(desk.test.published::<Reminder>().await.unwrap().len(), 5);
        let desk = desk.deploy([handlers![open, change], handlers![remind].named("reminders")]).await;
        desk.test.settle().await.unwrap();

        for (key, expected) in [("kept", &["kept"][..]), ("replaced", &["second"]), ("cancelled", &[]), ("ended", &[])] {
            assert_eq!(desk.tally(key).await.reminders, expected, "{key}");
        }
        desk.assert_dead(&[]).await;
        desk.stop().await;
    }
}
