//! This step settles a delivery of a message that already is a dead letter. Only the letter's replay runs the message.

use super::{
    in_flight::Attempt,
    running_consumer::RunningConsumer,
    settlement::{LetterCause, Settlement},
};
use crate::store::{AttemptLog, EarlierLetter, LetterPlace, RuntimeStore};

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Settles a message that the inbox has stopped. Returns `false` if the message has no letter.
    pub(super) async fn try_stay_dead(&self, attempt: &Attempt<'_>) -> bool {
        let Some(settlement) = self.settle_dead(attempt).await else {
            return false;
        };
        self.clear_attempt(attempt.in_flight).await;
        self.settle(attempt, settlement).await;
        true
    }

    /// Returns the settlement of a message that is a dead letter of this consumer, or of one with the same inbox.
    pub(super) async fn settle_dead(&self, attempt: &Attempt<'_>) -> Option<Settlement> {
        let message = &attempt.message;
        let read = || {
            self.store.earlier_letter(
                &self.settings.name,
                &message.inbox,
                message.key,
                &message.origin,
            )
        };
        let Some(found) = self.until_database_works(read).await else {
            return Some(Settlement::REDELIVER_NOW);
        };
        let EarlierLetter {
            place,
            reason,
            error,
            attempts,
        } = found?;
        // The process that has stored the letter can have died before it has told the broker.
        let is_unsettled = message.deliveries > 1 && !attempt.is_read_again;
        Some(match place {
            LetterPlace::MustBlock => Settlement::StayDead(reason),
            LetterPlace::OtherCopy => Settlement::SkipCopy,
            LetterPlace::ThisCopy if !is_unsettled => Settlement::SkipCopy,
            // Each consumer of a move needs the letter, because an operator can remove the other one.
            LetterPlace::ThisCopy | LetterPlace::Partner => {
                Settlement::DeadLetter(LetterCause::new(
                    reason,
                    error,
                    &AttemptLog {
                        attempts,
                        ..AttemptLog::default()
                    },
                ))
            }
        })
    }
}
