//! The waiter orders meals, sends their commands, reads the caller's outcomes, and replays the dead steps.
//!
//! Its process can be killed at any moment. So the tables say what is left to do.

use std::time::Duration;

use outbox::{
    Bus, ReplyError,
    admin::{Admin, DeadLetterSummary, MessageFilter},
};
use outbox_core::BoxError;
use sea_orm::{ConnectionTrait, DatabaseConnection};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    kitchen::{Cook, KITCHEN},
    meal::{MealCommand, MealOrdered},
    plan::{COMMANDS, Menu, PARTS, Patience},
    results::{OPEN_SAGAS, Step, read},
    tables::{Asker, CALLER, Outcome},
};
use crate::{
    Operate,
    history::shop::{insert, numbers, violation},
};

/// The time between two meals.
const PACE: Duration = Duration::from_secs(3);
/// The time between two looks at the open meals and the dead letters.
const LOOK: Duration = Duration::from_millis(700);
/// No meal is ordered while so many are open. A backlog would make the history longer.
const MAX_OPEN_MEALS: usize = 8;
/// A broken connection holds the waiter for at most so long.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Waiter<'a> {
    pub(crate) seed: u64,
    pub(crate) bus: &'a Bus,
    pub(crate) db: &'a DatabaseConnection,
    pub(crate) admin: Admin,
}

impl Waiter<'_> {
    pub(crate) async fn order_until(&self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let _ = timeout(TIMEOUT, self.order()).await;
            stop.run_until_cancelled(sleep(PACE)).await;
        }
    }

    /// Does what the ordered meals need. The next look repeats what has failed.
    pub(crate) async fn attend_until(&self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let look = async {
                let _ = timeout(TIMEOUT, self.send_commands()).await;
                let _ = timeout(TIMEOUT, self.read_outcomes()).await;
                let _ = timeout(TIMEOUT, self.settle_dead_steps()).await;
            };
            Box::pin(look).await;
            stop.run_until_cancelled(sleep(LOOK)).await;
        }
    }

    /// Starts the sagas of a new key, and sends the caller's request with the same key.
    async fn order(&self) -> Result<(), BoxError> {
        if numbers(self.db, OPEN_SAGAS.sql).await?.len() >= MAX_OPEN_MEALS {
            return Ok(());
        }
        let meal = numbers(self.db, "SELECT COUNT(*) AS number FROM meals").await?[0];
        let menu = Menu::new(self.seed, meal);
        let tx = self.bus.begin().await?;
        insert(&tx, "meals", meal).await?;
        let order = MealOrdered {
            meal,
            patience: menu.patience,
            parts: menu.parts,
            tasting: menu.tasting,
        };
        self.bus.publish(&tx, &order).await?;
        let cooking = menu.call;
        let request = self.bus.request(&tx, &Cook { meal, cooking }).await?.id();
        Asker::caller(meal)
            .record_step(&tx, request, cooking)
            .await?;
        Ok(tx.commit().await?)
    }

    /// Each command commits before the next one is published.
    async fn send_commands(&self) -> Result<(), BoxError> {
        let bill = COMMANDS - 1;
        let unbilled = format!(
            "SELECT number FROM meals WHERE NOT EXISTS \
             (SELECT 1 FROM saga_commands AS c WHERE c.number = meals.number AND c.ordinal = {bill})"
        );
        for meal in numbers(self.db, &unbilled).await? {
            let menu = Menu::new(self.seed, meal);
            let is_billable = menu.patience == Patience::Impatient || self.is_cooked(meal).await?;
            let end = if is_billable { COMMANDS } else { bill };
            let sent =
                format!("SELECT COUNT(*) AS number FROM saga_commands WHERE number = {meal}");
            let sent = numbers(self.db, &sent).await?[0];
            for ordinal in sent..end {
                self.send(&MealCommand {
                    meal,
                    ordinal,
                    fails_once: ordinal == menu.failing_command,
                })
                .await?;
            }
        }
        Ok(())
    }

    async fn is_cooked(&self, meal: i64) -> Result<bool, BoxError> {
        let cooked = format!(
            "SELECT number FROM saga_steps AS s WHERE number = {meal} AND asker = 'shop meal' \
             AND EXISTS (SELECT 1 FROM saga_cooked AS c WHERE c.request = s.request)"
        );
        Ok(numbers(self.db, &cooked).await?.len() == PARTS)
    }

    /// The primary key refuses a command whose earlier commit nobody has seen.
    async fn send(&self, command: &MealCommand) -> Result<(), BoxError> {
        let MealCommand { meal, ordinal, .. } = command;
        let tx = self.bus.begin().await?;
        let sql = format!("INSERT INTO saga_commands (number, ordinal) VALUES ({meal}, {ordinal})");
        tx.execute_unprepared(&sql).await?;
        self.bus.publish(&tx, command).await?;
        Ok(tx.commit().await?)
    }

    async fn read_outcomes(&self) -> Result<(), BoxError> {
        let open = format!(
            "SELECT * FROM saga_steps AS s WHERE asker = '{CALLER}' AND NOT EXISTS \
             (SELECT 1 FROM saga_outcomes AS o WHERE o.request = s.request AND o.taker = s.asker)"
        );
        for step in read::<Step>(self.db, &open).await? {
            let request = step.request.parse()?;
            let outcome = match self.bus.reply::<Cook>(request).get().await {
                Ok(None) => continue,
                Ok(Some(cooked)) if cooked.request == request => Outcome::Reply,
                Err(ReplyError::DeadLetter(dead)) if dead.id == request => Outcome::Dead,
                Err(ReplyError::Store(error)) => return Err(error.into()),
                other => {
                    let meal = step.number;
                    let text = format!("meal {meal}: the caller of {request} has read {other:?}");
                    violation(self.db, &text).await?;
                    Outcome::Dead
                }
            };
            let caller = Asker::caller(step.number);
            caller
                .record_outcome(self.db, request, outcome, None)
                .await?;
        }
        Ok(())
    }

    /// Replays a dead step after its saga has taken the `Dead`, or has ended. The request of a caller is discarded
    /// then, because its replay would have an effect although the caller was told of a failure.
    async fn settle_dead_steps(&self) -> Result<(), BoxError> {
        let filter = MessageFilter::for_consumer(KITCHEN);
        let letters = self.admin.dead_letters(&filter).await?;
        for letter in letters.into_iter().filter(is_rejected_step) {
            let request = letter.message_id.ok_or("a request without an id")?;
            let closed = format!(
                "SELECT * FROM saga_steps AS s WHERE request = '{request}' AND (\
                 EXISTS (SELECT 1 FROM saga_outcomes AS o WHERE o.request = s.request AND o.taker = s.asker) OR \
                 EXISTS (SELECT 1 FROM saga_ends AS e WHERE e.number = s.number AND e.asker = s.asker))"
            );
            let Some(step) = read::<Step>(self.db, &closed).await?.pop() else {
                continue;
            };
            if step.asker == CALLER {
                self.admin.discard(letter.id).await?;
            } else {
                let sql = format!("INSERT INTO saga_replays (request) VALUES ('{request}')");
                self.db.execute_unprepared(&sql).await?;
                self.admin.replay(letter.id).await?;
            }
        }
        Ok(())
    }
}

/// Whether this is the dead letter of a request that the plan rejects.
pub(crate) fn is_rejected_step(letter: &DeadLetterSummary) -> bool {
    letter.consumer.as_deref() == Some(KITCHEN) && letter.reason == "rejected"
}
