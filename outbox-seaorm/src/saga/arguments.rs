//! Makes the four saga types arguments of handlers. Each type decides in which phases of a saga its handler is called.

use std::any::type_name;

use futures_util::future::BoxFuture;
use outbox_core::{
    __private::HandlerArgument,
    HandlerCall, HandlerError,
    broker::DeadReason,
    internal::{ArgumentRole, LoadedArgument, SagaArgument, StartsSaga},
};

use super::{
    arrival::ArrivalKind,
    handle::{EndedSaga, MaybeEnded, NewSaga, Saga, SagaEntry},
    journal::SagaEffect,
    session::{SagaPhase, SagaSession},
    state::{self, SagaState},
};

type Loading<'a, T> = BoxFuture<'a, Result<Option<LoadedArgument<'a, T>>, HandlerError>>;

const fn role<S: SagaState>(starts: StartsSaga) -> ArgumentRole {
    ArgumentRole::LocksSaga(SagaArgument {
        name: S::NAME,
        renamed_from: S::RENAMED_FROM,
        state_type: type_name::<S>,
        can_read: |stored| state::decode::<S>(stored).is_ok(),
        starts,
    })
}

#[doc(hidden)]
impl<'a, S: SagaState> HandlerArgument<'a> for NewSaga<S> {
    const ROLE: ArgumentRole = role::<S>(StartsSaga::Always);

    type Loading = Loading<'a, Self>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        Box::pin(async move {
            let Some(session) = SagaSession::<S>::lock(call, StartsSaga::Always).await? else {
                return Ok(None);
            };
            let first_start = session.stored.as_ref().and_then(|row| row.journal.start);
            match session.phase {
                SagaPhase::NotStarted => {
                    let saga = session.new_saga().await;
                    Ok(Some(session.saving(saga)))
                }
                SagaPhase::Open if first_start == Some(session.start_hash()) => {
                    session.record_only(SagaEffect::SecondStart).await?;
                    Ok(None)
                }
                SagaPhase::Open => Err(second_start::<S>("is open")),
                SagaPhase::Ended | SagaPhase::Late => Err(second_start::<S>("has ended")),
            }
        })
    }
}

#[doc(hidden)]
impl<'a, S: SagaState> HandlerArgument<'a> for Saga<S> {
    const ROLE: ArgumentRole = role::<S>(StartsSaga::Never);

    type Loading = Loading<'a, Self>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        Box::pin(async move {
            let Some(mut session) = SagaSession::<S>::lock(call, StartsSaga::Never).await? else {
                return Ok(None);
            };
            match session.phase {
                // A step that has failed needs no compensation, and its dead letter is visible elsewhere.
                SagaPhase::Ended if session.is_failure() => {
                    session.record_only(SagaEffect::Dropped).await?;
                    Ok(None)
                }
                SagaPhase::Ended => {
                    let reason = match session.arrival.kind {
                        ArrivalKind::Outcome { .. } => DeadReason::LateReply,
                        _ => DeadReason::Rejected,
                    };
                    Err(needs_maybe_ended::<S>(
                        reason,
                        "has arrived after the end of",
                    ))
                }
                SagaPhase::Late => Err(needs_maybe_ended::<S>(
                    DeadReason::LateReply,
                    "is a late reply to a closed step of",
                )),
                SagaPhase::Open | SagaPhase::NotStarted => {
                    let saga = session.open_saga().await?;
                    Ok(Some(session.saving(saga)))
                }
            }
        })
    }
}

#[doc(hidden)]
impl<'a, S: SagaState> HandlerArgument<'a> for MaybeEnded<S> {
    const ROLE: ArgumentRole = role::<S>(StartsSaga::Never);

    type Loading = Loading<'a, Self>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        Box::pin(async move {
            let Some(mut session) = SagaSession::<S>::lock(call, StartsSaga::Never).await? else {
                return Ok(None);
            };
            let saga = match session.phase {
                SagaPhase::Ended => Self::Ended(session.stored_state()?),
                SagaPhase::Late => Self::Late,
                SagaPhase::Open | SagaPhase::NotStarted => Self::Open(session.open_saga().await?),
            };
            Ok(Some(session.saving(saga)))
        })
    }
}

#[doc(hidden)]
impl<'a, S: SagaState> HandlerArgument<'a> for SagaEntry<S> {
    const ROLE: ArgumentRole = role::<S>(StartsSaga::Sometimes);

    type Loading = Loading<'a, Self>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        Box::pin(async move {
            let Some(mut session) = SagaSession::<S>::lock(call, StartsSaga::Sometimes).await?
            else {
                return Ok(None);
            };
            let saga = match session.phase {
                SagaPhase::NotStarted => Self::New(session.new_saga().await),
                SagaPhase::Open => Self::Open(session.open_saga().await?),
                SagaPhase::Ended => {
                    let last_state = session.stored_state()?;
                    Self::Ended(EndedSaga::new(last_state, session.new_saga().await))
                }
                SagaPhase::Late => Self::Late,
            };
            Ok(Some(session.saving(saga)))
        })
    }
}

fn second_start<S: SagaState>(phase: &str) -> HandlerError {
    HandlerError::reject(DeadReason::SecondStart.because(format!(
        "the message would start the saga `{}`, and the saga with its key {phase}: discard the message, or let its \
         handler take `SagaEntry` instead of `NewSaga`, and replay the message by its id. That handler can ignore a start, \
         or start an ended saga again",
        S::NAME
    )))
}

fn needs_maybe_ended<S: SagaState>(reason: DeadReason, relation: &str) -> HandlerError {
    HandlerError::reject(reason.because(format!(
        "the message {relation} its saga `{}`: let its handler take `MaybeEnded` instead of `Saga`, and replay the \
         message by its id. Discard it only if the work that it reports needs no compensation",
        S::NAME
    )))
}
