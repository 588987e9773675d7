//! Defines the types as which a handler takes a saga.

use std::{
    collections::BTreeMap,
    fmt,
    ops::{Deref, DerefMut},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use outbox_core::{
    Context, IntegrationEvent, PublishOptions, Publishing,
    internal::{Due, SagaScope},
};
use tokio::sync::{OwnedMappedMutexGuard, OwnedMutexGuard};

use super::state::SagaState;
use crate::AnyTransaction;

/// An open saga, as an argument of a handler. It dereferences to the state `S`.
///
/// The saga is locked in the handler's transaction, and its state is saved when the handler returns `Ok`. An event finds
/// the saga by its key. A deadline, and the outcome of a request that the saga has sent, need no key.
///
/// ```
/// # mod outbox { pub use outbox_core::*; pub use outbox_seaorm::saga; }
/// use outbox::{HandlerError, IntegrationEvent, handler, saga::Saga};
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "kitchen.cooked")]
/// # struct Cooked { part: String }
/// # #[derive(Serialize, Deserialize)]
/// # struct Meal { cooked: Vec<String> }
/// # impl outbox::saga::SagaState for Meal { const NAME: &'static str = "meal"; }
///
/// #[handler(consumer = "meals")]
/// async fn join(reply: Cooked, mut meal: Saga<Meal>) -> Result<(), HandlerError> {
///     meal.cooked.push(reply.part);
///     if meal.open_steps() == 0 {
///         meal.complete();
///     }
///     Ok(())
/// }
/// ```
///
/// The type of the argument says which sagas the handler takes:
///
/// | argument | not started | open | ended | a late reply |
/// |---|---|---|---|---|
/// | [`NewSaga`] | called | a dead letter, unless the start is repeated | a dead letter | |
/// | `Saga` | the message waits | called | a dead letter | a dead letter |
/// | [`MaybeEnded`] | the message waits | called | called | called |
/// | [`SagaEntry`] | called | called | called | called |
///
/// A reply is *late* if its step already has an outcome, or if the run that has sent the step is gone. A late `Dead` is
/// dropped. With `Saga`, so is the `Dead` of a step whose saga has ended.
///
/// A message waits without using attempts. It becomes a dead letter after the handler's `max_wait`, by default a day.
pub struct Saga<S>(OwnedMappedMutexGuard<Option<SagaInstance<S>>, SagaInstance<S>>);

/// A saga that has not started, as an argument of the handler that starts it.
///
/// If the handler does not call [`start`](Self::start), no saga exists afterwards.
///
/// A second start is ignored if it has the subject and the payload of the first, the saga is open, and only outcomes and
/// deadlines have reached the saga since. Each other start becomes a dead letter. To handle it, take [`SagaEntry`].
pub struct NewSaga<S> {
    scope: Arc<SagaScope>,
    /// The number of steps that were open before this call.
    earlier_steps: u64,
    /// The saga is taken from this slot after the handler.
    slot: OwnedMutexGuard<Option<SagaInstance<S>>>,
}

/// A saga that has started, as an argument of a handler that also takes messages after the end. Such a handler can
/// compensate a late success.
#[derive(Debug)]
#[allow(clippy::exhaustive_enums, reason = "handlers match all cases")]
pub enum MaybeEnded<S: SagaState> {
    /// The saga is open.
    Open(Saga<S>),
    /// The saga has ended with this state. Changes of the value are not saved.
    Ended(S),
    /// The message is a reply to a step that already has an outcome, or whose run is gone. For example, an operator has
    /// replayed the step after the saga got its `Dead`. The saga can still be open, and must not count this reply.
    Late,
}

/// A saga in any phase, as an argument of a handler. Use it if each of several events can be the first one, or if a
/// key can start again.
#[derive(Debug)]
#[allow(clippy::exhaustive_enums, reason = "handlers match all cases")]
pub enum SagaEntry<S: SagaState> {
    /// The saga has not started.
    New(NewSaga<S>),
    /// The saga is open.
    Open(Saga<S>),
    /// The saga has ended.
    Ended(EndedSaga<S>),
    /// The message is a [late](MaybeEnded::Late) reply.
    Late,
}

/// A saga that has ended. It dereferences to its last state.
pub struct EndedSaga<S> {
    last_state: S,
    next: NewSaga<S>,
}

/// A saga with the changes that a handler has made.
pub(super) struct SagaInstance<S> {
    scope: Arc<SagaScope>,
    earlier_steps: u64,
    /// The handler has read the number of open steps, after it has published a request.
    has_counted_steps: AtomicBool,
    pub(super) state: S,
    pub(super) is_complete: bool,
    /// The new deadline of each event type that the handler has changed. `None` only cancels the earlier one.
    pub(super) deadlines: BTreeMap<&'static str, Option<NewDeadline>>,
}

/// A deadline that is published when the saga is saved.
pub(super) struct NewDeadline {
    pub(super) due: Due,
    pub(super) publish: Box<PublishDeadline>,
}

type PublishDeadline = dyn for<'a> FnOnce(&'a Context, &'a AnyTransaction, PublishOptions) -> Publishing<'a>
    + Send
    + Sync;

impl<S> SagaInstance<S> {
    pub(super) fn has_counted_steps(&self) -> bool {
        self.has_counted_steps.load(Ordering::Relaxed)
    }
}

impl<S: SagaState> NewSaga<S> {
    pub(super) const fn new(
        scope: Arc<SagaScope>,
        earlier_steps: u64,
        slot: OwnedMutexGuard<Option<SagaInstance<S>>>,
    ) -> Self {
        Self {
            scope,
            earlier_steps,
            slot,
        }
    }

    /// Starts the saga with its first state. The saga exists when the handler's transaction has committed.
    pub fn start(self, state: S) -> Saga<S> {
        let instance = SagaInstance {
            scope: self.scope,
            earlier_steps: self.earlier_steps,
            has_counted_steps: AtomicBool::new(false),
            state,
            is_complete: false,
            deadlines: BTreeMap::new(),
        };
        Saga(OwnedMutexGuard::map(self.slot, |slot| {
            slot.insert(instance)
        }))
    }

    /// Returns the key by which later messages find the saga.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.scope.address().key
    }
}

impl<S: SagaState> Saga<S> {
    /// Returns the saga's key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.0.scope.address().key
    }

    /// Returns the number of steps without an outcome. A join is complete when this is zero.
    ///
    /// A *step* is a request that a handler of this saga has published, if the runtime has a handler of the saga for its
    /// reply. The number includes the requests of this call so far. It excludes the step whose outcome this call handles.
    #[must_use]
    pub fn open_steps(&self) -> u64 {
        let saga = &self.0;
        saga.has_counted_steps
            .fetch_or(saga.scope.has_asked(), Ordering::Relaxed);
        saga.earlier_steps + saga.scope.awaited_steps()
    }

    /// Ends the saga when the handler's transaction commits. That cancels its deadlines, and fails each request
    /// whose [`ReplyTo`](outbox_core::ReplyTo) the saga has taken and not answered.
    ///
    /// The last state is kept for the runtime's `inbox_retention`, by default seven days. Until then, later messages find
    /// it, and only [`EndedSaga::start_again`] starts the key again.
    pub fn complete(&mut self) {
        self.0.is_complete = true;
    }

    /// Sends `event` to this saga after `delay`, by the database's clock. This replaces an earlier deadline of the same
    /// event type.
    ///
    /// A handler of this runtime must take the event and the saga. Otherwise this message becomes a dead letter.
    ///
    /// That handler is not called for a deadline that was replaced or cancelled, or
    /// whose saga has ended, even if the event was already on its way. Handlers without a saga can get such an event.
    ///
    /// The event is published when the handler has returned `Ok`. If it is not valid, the handler's attempt fails.
    pub fn set_deadline<E: IntegrationEvent>(&mut self, delay: Duration, event: E) {
        self.replace_deadline(Due::After(delay), event);
    }

    /// Works like [`set_deadline`](Self::set_deadline), and sends `event` at `time`. If that time has passed, the event
    /// is sent at once.
    pub fn set_deadline_at<E: IntegrationEvent>(&mut self, time: impl Into<SystemTime>, event: E) {
        self.replace_deadline(Due::At(time.into()), event);
    }

    fn replace_deadline<E: IntegrationEvent>(&mut self, due: Due, event: E) {
        let deadline = NewDeadline {
            due,
            publish: Box::new(move |cx, tx, options| cx.publish_with(tx, &event, options)),
        };
        self.0.deadlines.insert(E::TYPE, Some(deadline));
    }

    /// Cancels the deadline with the event type `E`, if the saga has one.
    pub fn cancel_deadline<E: IntegrationEvent>(&mut self) {
        self.0.deadlines.insert(E::TYPE, None);
    }
}

impl<S: SagaState> SagaEntry<S> {
    /// Returns the open saga, and starts it with the result of `first_state` if it has not started. Returns `None` if
    /// the saga has ended, and for a late reply.
    pub fn or_start(self, first_state: impl FnOnce() -> S) -> Option<Saga<S>> {
        match self {
            Self::New(saga) => Some(saga.start(first_state())),
            Self::Open(saga) => Some(saga),
            Self::Ended(_) | Self::Late => None,
        }
    }
}

impl<S: SagaState> EndedSaga<S> {
    pub(super) const fn new(last_state: S, next: NewSaga<S>) -> Self {
        Self { last_state, next }
    }

    /// Starts a new run of the saga under the same key. The replies to the steps of the earlier run are then late.
    pub fn start_again(self, state: S) -> Saga<S> {
        self.next.start(state)
    }
}

impl<S> Deref for EndedSaga<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.last_state
    }
}

impl<S: SagaState> fmt::Debug for EndedSaga<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EndedSaga").field(&S::NAME).finish()
    }
}

impl<S> Deref for Saga<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.0.state
    }
}

impl<S> DerefMut for Saga<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.0.state
    }
}

impl<S: SagaState> fmt::Debug for Saga<S> {
    /// Shows no state, because it can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Saga").field(&S::NAME).finish()
    }
}

impl<S: SagaState> fmt::Debug for NewSaga<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NewSaga").field(&S::NAME).finish()
    }
}
