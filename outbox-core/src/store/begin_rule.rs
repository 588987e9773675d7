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
#[derive(Default)]
pub(crate) struct BeginRule(Mutex<RuleState>);

#[derive(Default)]
struct RuleState {
    caller: Caller,
    /// The saves in the driver's own transactions, which can belong to any transaction of the bus that is open.
    unwatched_saves: u64,
    refusal: Option<&'static str>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Caller {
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

    /// Applies the rule of the running handler to a transaction that is about to begin.
    pub(crate) fn check_begin() -> Result<Option<Chunk>, StoreError> {
        let Ok(rule) = CURRENT.try_with(Arc::clone) else {
            return Ok(None);
        };
        let RuleState {
            caller,
            unwatched_saves,
            ..
        } = *rule.0.lock();
        match caller {
            Caller::WithoutInbox => Ok(None),
            Caller::Handler => Err(rule.refuse("begin a transaction", IN_HANDLER)),
            Caller::LongJob => Ok(Some(Chunk {
                rule,
                unwatched_saves,
                has_saved: Mutex::new(false),
            })),
        }
    }

    pub(crate) fn note_caller(&self, caller: Caller) {
        let mut state = self.0.lock();
        state.caller = state.caller.max(caller);
    }

    pub(crate) fn note_unwatched_save(&self) {
        self.0.lock().unwatched_saves += 1;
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
    has_saved: Mutex<bool>,
}

impl Chunk {
    pub(crate) fn note_save(&self) {
        *self.has_saved.lock() = true;
    }

    pub(crate) fn check_commit(&self) -> Result<(), StoreError> {
        if *self.has_saved.lock() || self.rule.0.lock().unwatched_saves > self.unwatched_saves {
            return Ok(());
        }
        Err(self.rule.refuse("commit a transaction", WITHOUT_CHECKPOINT))
    }
}
