//! Locks a saga before the call of a handler, and decides whether the handler gets the message. `save.rs` has the steps
//! after the call.

use std::{sync::Arc, time::SystemTime};

use outbox_core::{
    HandlerCall, HandlerError,
    broker::DeadReason,
    internal::{EventRole, SagaAddress, SagaCall, SagaScope, StartsSaga, one_line},
};
use tokio::sync::Mutex;
use uuid::Uuid;

use super::{
    arrival::{ArrivalKind, SagaArrival, SagaKind},
    handle::{NewSaga, Saga, SagaInstance},
    journal::{Journal, SagaEffect, SagaMessage},
    letters,
    row::{self, RelatedRow, SEEN, SagaChange, SagaRow},
    state::{self, SagaState, UnknownFields},
    steps::{self, StepClosing},
    taken_requests,
};
use crate::{
    AnyTransaction, SeaOrm,
    outbox::{caller_transaction::CallerTransaction, requests},
};

const USE: &str = "lock or save a saga";

/// What a message finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SagaPhase {
    /// The saga has not started, or an operator has erased it.
    NotStarted,
    Open,
    Ended,
    /// The message is an outcome whose step is closed or gone. It must not see the state.
    Late,
}

/// What happens to a message whose saga is locked.
enum SagaAdmission {
    Call(SagaPhase),
    /// The message is a copy, or is for somebody else.
    Skip,
    /// The handler is not called, and the journal shows that.
    Drop,
}

/// A saga that the handler's transaction has locked.
pub(super) struct SagaSession<'a, S> {
    pub(super) call: SagaCall<'a>,
    pub(super) tx: CallerTransaction<'a>,
    pub(super) arrival: SagaArrival,
    pub(super) phase: SagaPhase,
    /// The database's time when the saga was locked.
    pub(super) now: SystemTime,
    /// The row as it was read, without the message's own deadline or step. This is `None` if there was no saga.
    pub(super) stored: Option<SagaRow>,
    /// Whether the session has inserted a row only to lock the key.
    is_reserved: bool,
    /// The run that the handler's changes belong to: that of an open saga, or else a new one.
    pub(super) run: Uuid,
    /// Whether the message is a request that is now recorded with `run`.
    pub(super) has_taken_request: bool,
    pub(super) scope: Arc<SagaScope>,
    pub(super) unknown_fields: UnknownFields,
    /// The handler's argument has the lock of this slot until the handler returns.
    pub(super) slot: Arc<Mutex<Option<SagaInstance<S>>>>,
}

impl<'a, S: SagaState> SagaSession<'a, S> {
    /// Locks the saga of the call's message. Returns `None` if the handler does not get the message.
    pub(super) async fn lock(
        call: HandlerCall<'a>,
        starts: StartsSaga,
    ) -> Result<Option<Self>, HandlerError> {
        let tx = handler_transaction(call)?;
        let call = SagaCall(call);
        let sagas = SagaKind {
            service: tx.store.service.name().unwrap_or_default(),
            name: S::NAME,
            starts,
        };
        let Some(arrival) = SagaArrival::of(call, tx, sagas).await? else {
            return Ok(None);
        };
        let can_start = starts != StartsSaga::Never && !arrival.has_address();
        if can_start {
            requests::insert_or_lock(tx, row::saga_id(&arrival.saga), S::NAME).await?;
        }
        let locked = row::lock(tx, &arrival.saga).await?;
        let mut session = Self {
            call,
            tx,
            phase: SagaPhase::NotStarted,
            now: locked.now.unwrap_or_else(SystemTime::now),
            is_reserved: can_start && locked.row.is_none(),
            stored: locked.row,
            run: Uuid::now_v7(),
            has_taken_request: false,
            scope: call.enter(arrival.saga.clone()),
            arrival,
            unknown_fields: UnknownFields::default(),
            slot: Arc::default(),
        };
        session.count_steps_of_other_builds().await?;
        let admission = match session.arrival.kind {
            ArrivalKind::Deadline => session.admit_deadline(),
            ArrivalKind::Outcome { request } => session.admit_outcome(request).await?,
            _ => session.admit_by_key(starts).await?,
        };
        match admission {
            SagaAdmission::Call(phase) => {
                session.check_run()?;
                session.check_other_consumers().await?;
                return session.begin_call(phase).await.map(Some);
            }
            SagaAdmission::Skip => session.release().await?,
            SagaAdmission::Drop => session.record_only(SagaEffect::Dropped).await?,
        }
        Ok(None)
    }

    pub(super) const fn address(&self) -> &SagaAddress {
        &self.arrival.saga
    }

    fn stored_phase(&self) -> SagaPhase {
        match &self.stored {
            None | Some(SagaRow { state: None, .. }) => SagaPhase::NotStarted,
            Some(row) if row.is_ended => SagaPhase::Ended,
            Some(_) => SagaPhase::Open,
        }
    }

    /// Counts the requests whose reply this runtime handles, and that a runtime without that handler has sent.
    async fn count_steps_of_other_builds(&mut self) -> Result<(), HandlerError> {
        let Some(row) = self.stored.as_mut().filter(|row| !row.is_ended) else {
            return Ok(());
        };
        let mut has_changed = false;
        for (request_type, count) in &mut row.journal.steps {
            if count.has_uncounted && self.scope.handles(&count.reply_type) {
                count.open += steps::begin_awaiting(self.tx, row.run, request_type).await?;
                count.has_uncounted = false;
                has_changed = true;
            }
        }
        // The counts are written now, because a message that is skipped writes no journal.
        if has_changed {
            row::update(
                self.tx,
                &self.arrival.saga,
                SagaChange::of_journal(&row.journal),
            )
            .await?;
        }
        Ok(())
    }

    fn admit_deadline(&mut self) -> SagaAdmission {
        let id = self.call.0.envelope().id;
        let journal = self.stored.as_mut().map(|row| &mut row.journal);
        if journal.is_some_and(|journal| journal.take_deadline(id)) {
            return SagaAdmission::Call(self.stored_phase());
        }
        SagaAdmission::Drop
    }

    async fn admit_outcome(&mut self, request: Uuid) -> Result<SagaAdmission, HandlerError> {
        // The handler would run for the outcome's tenant, with the saga's state. Other fields of a reply's subject are free.
        if let Some(row) = &self.stored {
            check_fields::<S>(&row.journal, self.call.tenant_field())?;
        }
        let outcome = self.call.fingerprint();
        match steps::close(self.tx, self.address(), request, outcome).await? {
            StepClosing::Repeated => return Ok(SagaAdmission::Skip),
            StepClosing::Late if !self.is_first_sight().await? => return Ok(SagaAdmission::Skip),
            StepClosing::Late => {}
            StepClosing::First(step) => {
                let is_asker =
                    |row: &&mut SagaRow| step.run == Some(row.run) && row.state.is_some();
                if let Some(row) = self.stored.as_mut().filter(is_asker) {
                    let count = row.journal.steps.get_mut(&step.request_type);
                    if let Some(count) = count.filter(|_| step.was_awaited) {
                        count.open = count.open.saturating_sub(1);
                    }
                    return Ok(SagaAdmission::Call(self.stored_phase()));
                }
            }
        }
        if self.is_failure() {
            return Ok(SagaAdmission::Drop);
        }
        Ok(SagaAdmission::Call(SagaPhase::Late))
    }

    async fn admit_by_key(&self, starts: StartsSaga) -> Result<SagaAdmission, HandlerError> {
        let phase = self.stored_phase();
        let event_type = &self.call.0.envelope().event_type;
        let started = self
            .stored
            .as_ref()
            .filter(|_| phase != SagaPhase::NotStarted);
        let journal = started.map(|row| &row.journal);
        let is_early = self.stored.as_ref().is_some_and(|row| row.is_early);
        let kind = match self.arrival.kind {
            ArrivalKind::OutcomeWithoutAsker | ArrivalKind::Plain if is_early => {
                ArrivalKind::Observed
            }
            ArrivalKind::OutcomeWithoutAsker if starts == StartsSaga::Never => {
                return Ok(SagaAdmission::Skip);
            }
            ArrivalKind::OutcomeWithoutAsker => ArrivalKind::OutcomeForOthers,
            kind => kind,
        };
        let is_outcome = kind == ArrivalKind::OutcomeForOthers;
        // A saga that asks for such outcomes itself could take this one for its own.
        let is_for_others =
            is_outcome && journal.is_some_and(|journal| journal.has_asked_for(event_type));
        if self.stored.is_none() && starts == StartsSaga::Never {
            return Err(not_started::<S>());
        }
        if is_for_others {
            return Ok(SagaAdmission::Skip);
        }
        // Another tenant's message can equal one that the saga has got, and must not pass for its copy.
        if let Some(journal) = journal {
            check_fields::<S>(journal, self.call.fields())?;
        }
        // An early build has recorded its messages only in the journal.
        let is_listed = is_early
            && journal.is_some_and(|journal| {
                journal.lists_for_other_consumer(&self.entry(SagaEffect::Handled))
            });
        if is_listed || !self.is_first_sight().await? {
            return Ok(SagaAdmission::Skip);
        }
        match journal {
            None if starts == StartsSaga::Never => return Err(erased::<S>()),
            None => {}
            Some(journal) => {
                if kind == ArrivalKind::OutcomeForOthers && phase == SagaPhase::Open {
                    return Ok(SagaAdmission::Drop);
                }
                if kind == ArrivalKind::Plain
                    && let Some(request_type) = journal.step_awaiting(event_type)
                {
                    return Err(no_reply::<S>(request_type));
                }
            }
        }
        Ok(SagaAdmission::Call(phase))
    }

    /// Fails if the message belongs to an earlier run, unless an operator knows that and has replayed it. Such a message is
    /// an old event for an added handler, or a replay.
    fn check_run(&self) -> Result<(), HandlerError> {
        // An outcome or a deadline of an earlier run is recognised by its id.
        let row = self.stored.as_ref().filter(|_| !self.arrival.has_address());
        let Some((row, position)) = row.zip(self.call.0.context().origin()) else {
            return Ok(());
        };
        let is_earlier = match self.call.replayed_after() {
            None => row.journal.is_before_restart(position),
            Some(DeadReason::EarlierRun) => false,
            Some(_) => row.journal.is_letter_of_earlier_run(position),
        };
        if is_earlier {
            return Err(of_earlier_run::<S>());
        }
        Ok(())
    }

    /// Fails if another consumer has given the message up, unless the message is a replay. A handler that moves to another
    /// consumer gets all messages that the stream still has.
    async fn check_other_consumers(&self) -> Result<(), HandlerError> {
        if self.call.replayed_after().is_none()
            && letters::is_given_up_elsewhere(self.tx, self.call, self.address()).await?
        {
            return Err(given_up::<S>());
        }
        Ok(())
    }

    /// Records that the saga has got the message. Returns `false` if the saga has got it before, in another consumer.
    async fn is_first_sight(&self) -> Result<bool, HandlerError> {
        let saga = self.address();
        let seen = RelatedRow {
            id: Uuid::new_v5(&row::saga_id(saga), self.call.fingerprint().as_bytes()),
            saga,
            status: SEEN,
            run: None,
            journal: None,
        };
        Ok(row::insert_new(self.tx, seen).await?)
    }

    async fn begin_call(mut self, phase: SagaPhase) -> Result<Self, HandlerError> {
        self.phase = phase;
        if let Some(row) = self.stored.as_ref().filter(|_| phase == SagaPhase::Open) {
            self.run = row.run;
        }
        if let Some(request) = self.call.taken_request() {
            let taking = taken_requests::insert(self.tx, self.address(), self.run, &request);
            self.has_taken_request = taking.await?;
        }
        Ok(self)
    }

    /// Returns whether the message is the failure of one of the saga's steps.
    pub(super) fn is_failure(&self) -> bool {
        self.arrival.has_address() && self.call.event_role() == EventRole::FailedRequest
    }

    /// Returns the hash by which a repeated start is told from another start.
    pub(super) fn start_hash(&self) -> Uuid {
        let message = self.call.0.envelope();
        let subject = Uuid::new_v5(&Uuid::NAMESPACE_OID, message.subject.as_bytes());
        Uuid::new_v5(&subject, &message.payload)
    }

    pub(super) async fn new_saga(&self) -> NewSaga<S> {
        let open = self
            .stored
            .as_ref()
            .filter(|_| self.phase == SagaPhase::Open);
        let earlier_steps = open.map_or(0, |row| row.journal.open_steps());
        let slot = Arc::clone(&self.slot).lock_owned().await;
        NewSaga::new(Arc::clone(&self.scope), earlier_steps, slot)
    }

    pub(super) async fn open_saga(&mut self) -> Result<Saga<S>, HandlerError> {
        let state = self.stored_state()?;
        self.unknown_fields = UnknownFields::of(self.stored_json()?, &state);
        Ok(self.new_saga().await.start(state))
    }

    pub(super) fn stored_state(&self) -> Result<S, HandlerError> {
        state::decode(self.stored_json()?).map_err(HandlerError::unreadable_state)
    }

    fn stored_json(&self) -> Result<&[u8], HandlerError> {
        let json = self.stored.as_ref().and_then(|row| row.state.as_deref());
        json.ok_or_else(erased::<S>)
    }

    /// Describes the message for the journal.
    pub(super) fn entry(&self, effect: SagaEffect) -> SagaMessage {
        let message = self.call.0.envelope();
        let event_type = match message.event_type.as_str() {
            "" => &message.subject,
            event_type => event_type,
        };
        SagaMessage {
            message_id: message.id,
            event_type: one_line(event_type, 200),
            consumer: self.call.0.context().consumer().to_owned(),
            at: self.now,
            effect,
            sent: Default::default(),
        }
    }

    /// Adds the message to the journal, and leaves the state as it is.
    pub(super) async fn record_only(self, effect: SagaEffect) -> Result<(), HandlerError> {
        let entry = self.entry(effect);
        self.record(entry).await
    }

    /// Adds `entry` to the journal, if there is a saga, and leaves the state as it is.
    pub(super) async fn record(mut self, entry: SagaMessage) -> Result<(), HandlerError> {
        let Some(mut stored) = self.stored.take() else {
            return self.release().await;
        };
        stored.journal.record(entry);
        let change = SagaChange::of_journal(&stored.journal);
        Ok(row::update(self.tx, self.address(), change).await?)
    }

    /// Deletes the row that has only locked the key.
    async fn release(self) -> Result<(), HandlerError> {
        if self.is_reserved {
            requests::delete(self.tx, row::saga_id(self.address())).await?;
        }
        Ok(())
    }
}

impl<S> Drop for SagaSession<'_, S> {
    /// A layer can publish after the handler. Its requests are no steps.
    fn drop(&mut self) {
        self.call.leave();
    }
}

fn handler_transaction(call: HandlerCall<'_>) -> Result<CallerTransaction<'_>, HandlerError> {
    let Some(store) = call.context().store::<SeaOrm>()? else {
        return Err(HandlerError::reject(
            "a saga needs a database: test its handlers with `outbox::testing::Test`",
        ));
    };
    Ok(CallerTransaction {
        store,
        tx: call.tx::<AnyTransaction>()?,
        operation: USE,
    })
}

fn not_started<S: SagaState>() -> HandlerError {
    HandlerError::too_early(format!(
        "the message waits for the start of its saga `{}`: the start is late, is a dead letter, or has another key. \
         Or the saga has ended, and was pruned",
        S::NAME
    ))
}

fn erased<S: SagaState>() -> HandlerError {
    HandlerError::reject(format!(
        "an operator has erased the message's saga `{}`: check whether the message needs a compensation, and discard it",
        S::NAME
    ))
}

fn of_earlier_run<S: SagaState>() -> HandlerError {
    HandlerError::reject(DeadReason::EarlierRun.because(format!(
        "the message belongs to an earlier run of its saga `{}`, whose key has started again since: discard the message, \
         or replay it by its id if it also applies to the new run",
        S::NAME
    )))
}

fn given_up<S: SagaState>() -> HandlerError {
    HandlerError::reject(format!(
        "the message is dead or discarded in another consumer of its saga `{}`: discard it here too, or replay it here to \
         let it run",
        S::NAME
    ))
}

fn no_reply<S: SagaState>(request_type: &str) -> HandlerError {
    HandlerError::reject(format!(
        "the saga `{}` waits for the reply to a request `{request_type}`, and this message was published as an ordinary \
         event, so it names no request: let the request's handler return the reply, or send it with `ReplyTo`",
        S::NAME
    ))
}

/// Fails if the `fields` of a message have another tenant than the saga's start had, or another value for a field of the subject.
fn check_fields<S: SagaState>(
    journal: &Journal,
    fields: impl IntoIterator<Item = (String, String)>,
) -> Result<(), HandlerError> {
    if S::IGNORE_SUBJECT_FIELDS {
        return Ok(());
    }
    for (field, value) in fields {
        if let Some(first) = journal.fields.get(&field).filter(|first| **first != value) {
            return Err(HandlerError::reject(DeadReason::OtherTenant.because(format!(
                    "the message has `{}` as its `{field}`, and its key finds a saga `{}` that was started with `{}`: put \
                     `{field}` into the `key` of each `#[event(..)]` of the saga, or into the `saga_key` of its handlers. If both belong to one saga, add \
                     `ignore_subject_fields = true` to `#[saga(..)]`",
                    one_line(&value, 100),
                    S::NAME,
                    one_line(first, 100)
                ))));
        }
    }
    Ok(())
}
