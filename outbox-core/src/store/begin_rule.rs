//! Keeps a handler from committing beside its inbox row by accident.
//!
//! A transaction of `bus.begin()` commits although its handler fails later, and the next attempt repeats it.
//!
//! | the caller of `bus.begin()` | the transaction |
//! |---|---|
//! | no handler, a task that a handler has spawned, a handler without an inbox | has no rule |
//! | a handler that has not read its checkpoint | is refused |
//! | a long job | commits only with a checkpoint, at which the next attempt continues |

use std::sync::Arc;

use parking_lot::Mutex;

use super::{
    jobs::CheckpointCounts,
    message_key::MessageKey,
    preparation::{Isolation, Preparation},
};
use crate::error::{StoreError, StoreErrorKind};

const IN_HANDLER: &str = "a handler has called `bus.begin()`, `begin_sqlx` or `transaction`, and a retry would repeat the writes \
    of that transaction: let the function take `&impl InTransaction`, and pass the handler's `tx` or `cx.begin()`. A long job takes \
    no `tx`, and calls `cx.checkpoint()` first. If the writes may repeat, call `bus.may_repeat().begin()`";
const WITHOUT_CHECKPOINT: &str = "a transaction of a long job has saved no checkpoint, so it was rolled back, because a retry would \
    repeat its writes: call `cx.save_checkpoint(..)` in it, or use `cx.begin()` after the last chunk. If the writes may repeat, \
    call `bus.may_repeat().begin()`";

tokio::task_local! {
    /// The rule of the handler that is being polled.
    static CURRENT: Arc<BeginRule>;
}

/// The rule for one call of a handler.
#[derive(Debug, Default)]
pub(crate) struct BeginRule(Mutex<RuleState>);

#[derive(Debug, Default)]
struct RuleState {
    caller: CallerKind,
    /// The saves in the driver's own transactions, which can belong to any transaction of the bus that is open.
    unwatched_saves: u64,
    refusal: Option<&'static str>,
    /// The job's last committed checkpoint.
    checkpoint: CheckpointCounts,
    inbox_row: Option<InboxRowPlace>,
    /// The isolation level and the preparations of each transaction of the message.
    isolation: Option<Isolation>,
    preparations: Vec<Preparation>,
}

/// The transaction that has the inbox row of the call's first message.
#[derive(Debug, Clone)]
pub(crate) struct InboxRowPlace {
    pub(crate) message: MessageKey,
    /// The [addresses](super::Store::addresses) of the inbox's transaction. `None` if the handler inserts the row itself.
    pub(crate) addresses: Option<[usize; 2]>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallerKind {
    #[default]
    WithoutInbox,
    Handler,
    LongJob,
}

impl BeginRule {
    /// Makes this rule apply to `handler`. Tasks that the handler spawns do not inherit it.
    pub(crate) fn scope<F: Future>(self: Arc<Self>, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    /// Returns the rule of the running handler.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Forgets the preparations of an earlier call, which a retry layer or a shared transaction has made.
    pub(crate) fn begin_call(&self, isolation: Option<Isolation>) {
        let mut state = self.0.lock();
        state.isolation = isolation;
        state.preparations.clear();
        state.inbox_row = None;
    }

    /// Lets `preparation` run in each later transaction. Returns `false` if its function does that already.
    pub(crate) fn add_preparation(&self, preparation: &Preparation) -> bool {
        preparation.join(&mut self.0.lock().preparations)
    }

    pub(crate) fn preparations(&self) -> Vec<Preparation> {
        self.0.lock().preparations.clone()
    }

    pub(crate) fn isolation(&self) -> Option<Isolation> {
        self.0.lock().isolation
    }

    /// Applies the rule of the running handler to a transaction that is about to begin.
    pub(crate) fn check_begin() -> Result<Option<Chunk>, StoreError> {
        let Some(rule) = Self::current() else {
            return Ok(None);
        };
        let RuleState {
            caller,
            unwatched_saves,
            checkpoint,
            ..
        } = *rule.0.lock();
        match caller {
            CallerKind::WithoutInbox => Ok(None),
            CallerKind::Handler => Err(rule.refuse("begin a transaction", IN_HANDLER)),
            CallerKind::LongJob => Ok(Some(Chunk {
                rule,
                unwatched_saves,
                began_at: checkpoint,
                saved: Mutex::new(None),
            })),
        }
    }

    pub(crate) fn note_caller(&self, caller: CallerKind) {
        let mut state = self.0.lock();
        state.caller = state.caller.max(caller);
    }

    pub(crate) fn note_unwatched_save(&self, saved: CheckpointCounts) {
        self.0.lock().unwatched_saves += 1;
        self.note_checkpoint(saved);
    }

    pub(crate) fn note_checkpoint(&self, committed: CheckpointCounts) {
        let known = &mut self.0.lock().checkpoint;
        known.saves = known.saves.max(committed.saves);
        known.number = known.number.max(committed.number);
    }

    pub(crate) fn note_inbox_row(&self, place: InboxRowPlace) {
        self.0.lock().inbox_row = Some(place);
    }

    /// Returns `None` while no transaction can have the inbox row.
    pub(crate) fn inbox_row(&self) -> Option<InboxRowPlace> {
        self.0.lock().inbox_row.clone()
    }

    /// Returns why the handler must fail, even if it has ignored or replaced the error. A retry would be refused again.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        self.0.lock().refusal
    }

    fn refuse(&self, operation: &'static str, why: &'static str) -> StoreError {
        self.0.lock().refusal.get_or_insert(why);
        StoreError::new(StoreErrorKind::Configuration, operation, why)
    }
}

/// A transaction of a long job.
pub(crate) struct Chunk {
    rule: Arc<BeginRule>,
    /// The rule's count when the transaction began.
    unwatched_saves: u64,
    pub(crate) began_at: CheckpointCounts,
    saved: Mutex<Option<CheckpointCounts>>,
}

impl Chunk {
    pub(crate) fn note_save(&self, saved: CheckpointCounts) {
        *self.saved.lock() = Some(saved);
    }

    pub(crate) fn check_commit(&self) -> Result<(), StoreError> {
        let saved = *self.saved.lock();
        if let Some(saved) = saved {
            self.rule.note_checkpoint(saved);
            return Ok(());
        }
        if self.rule.0.lock().unwatched_saves > self.unwatched_saves {
            return Ok(());
        }
        Err(self.rule.refuse("commit a transaction", WITHOUT_CHECKPOINT))
    }
}
