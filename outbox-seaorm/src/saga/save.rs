//! Saves a saga after its handler has returned: its state, its steps, its deadlines and its journal.

use std::{collections::BTreeMap, mem::take};

use outbox_core::{
    HandlerError, PublishOptions, Store,
    internal::{
        BeforeCommit, DEADLINE_OF, LoadedArgument, RequestFailure, SentEvents, SentSteps,
        announcement_type,
    },
};
use uuid::Uuid;

use super::{
    handle::{NewDeadline, SagaInstance},
    journal::{Deadline, Journal, SagaEffect, SagaMessage, StepCount},
    row::{self, AWAITED, ENDED, OPEN, SagaChange, StateChange, UNAWAITED, WATCHED},
    session::{SagaPhase, SagaSession},
    state::{self, SagaState},
    steps, taken_requests,
};
use crate::AnyTransaction;

impl<'a, S: SagaState> SagaSession<'a, S> {
    /// Returns `value` as the handler's argument, with the work that saves the saga.
    pub(super) fn saving<T>(self, value: T) -> LoadedArgument<'a, T> {
        LoadedArgument {
            value,
            before_commit: BeforeCommit::new(self.save()),
        }
    }

    async fn save(self) -> Result<(), HandlerError> {
        let returned = self
            .slot
            .try_lock()
            .map_err(|_| still_in_use::<S>())?
            .take();
        // Deadlines and failures, which are published below, are no steps.
        self.call.leave();
        let sent = self.scope.take_sent();
        self.tx.check_open().await?;
        match returned {
            Some(saga) => self.save_changed(saga, sent).await,
            None => self.save_unchanged(sent).await,
        }
    }

    /// Finishes a call whose handler had no open saga.
    async fn save_unchanged(self, sent: SentEvents) -> Result<(), HandlerError> {
        if self.has_taken_request {
            self.fail_unanswered().await?;
        }
        // The outcomes of a compensation find the ended saga. Without a run, the outcomes of any other step are late.
        if let Some(ended) = self
            .stored
            .as_ref()
            .filter(|_| self.phase == SagaPhase::Ended)
        {
            for steps in sent.steps.values() {
                steps::attach(self.tx, &steps.ids, ended.run, UNAWAITED).await?;
            }
        }
        let effect = match self.phase {
            SagaPhase::Late => SagaEffect::Late,
            _ => SagaEffect::AfterEnd,
        };
        let entry = SagaMessage {
            sent: sent.counts,
            ..self.entry(effect)
        };
        self.record(entry).await
    }

    async fn save_changed(
        mut self,
        saga: SagaInstance<S>,
        sent: SentEvents,
    ) -> Result<(), HandlerError> {
        let json = state::encode(&saga.state, take(&mut self.unknown_fields))
            .map_err(HandlerError::reject)?;
        let is_start = self.phase != SagaPhase::Open;
        let mut journal = self.take_journal();
        journal.has_taken_requests |= self.has_taken_request;
        let mut effect = SagaEffect::Handled;
        let mut status = None;
        if saga.is_complete {
            effect = SagaEffect::Ended;
            status = Some(ENDED);
            self.end(&mut journal).await?;
        } else if is_start {
            effect = SagaEffect::Started;
            status = Some(OPEN);
        }
        let rolled_back = self.attach_steps(&mut journal, sent.steps, effect).await?;
        if saga.has_counted_steps() {
            self.check_count(&journal, rolled_back)?;
        }
        if !saga.is_complete {
            self.change_deadlines(&mut journal.deadlines, saga.deadlines)
                .await?;
        }
        journal.record(SagaMessage {
            sent: sent.counts,
            ..self.entry(effect)
        });
        let change = SagaChange {
            new_run: is_start.then_some(self.run),
            status,
            state: StateChange::Replace(json),
            journal: &journal,
        };
        Ok(row::update(self.tx, self.address(), change).await?)
    }

    /// Returns the journal of the run that the message starts or continues.
    fn take_journal(&mut self) -> Journal {
        let had_run = self.stored.is_some();
        let mut journal = self
            .stored
            .take()
            .map(|row| row.journal)
            .unwrap_or_default();
        if self.phase != SagaPhase::Open {
            return Journal {
                start: Some(self.start_hash()),
                restart: self.call.0.context().origin().filter(|_| had_run).cloned(),
                fields: self.call.fields(),
                ..Journal::default()
            };
        }
        if !self.arrival.has_address() {
            journal.start = None;
        }
        journal
    }

    /// Counts the steps that the handler has sent. Returns the number of awaited steps that a savepoint has rolled back.
    async fn attach_steps(
        &self,
        journal: &mut Journal,
        sent: BTreeMap<String, SentSteps>,
        effect: SagaEffect,
    ) -> Result<u64, HandlerError> {
        let mut rolled_back = 0;
        for (request_type, steps) in sent {
            let count = journal
                .steps
                .entry(request_type.clone())
                .or_insert(StepCount {
                    reply_type: steps.reply_type.to_owned(),
                    open: 0,
                    has_uncounted: false,
                });
            if effect == SagaEffect::Ended {
                steps::attach(self.tx, &steps.ids, self.run, UNAWAITED).await?;
            } else if self.scope.handles(steps.reply_type) {
                let attached = steps::attach(self.tx, &steps.ids, self.run, AWAITED).await?;
                count.open += attached;
                rolled_back += (steps.ids.len() as u64).saturating_sub(attached);
            } else {
                let handles_failure = self.scope.handles(&announcement_type(&request_type));
                let status = if handles_failure { WATCHED } else { UNAWAITED };
                steps::attach(self.tx, &steps.ids, self.run, status).await?;
                count.has_uncounted = true;
            }
        }
        Ok(rolled_back)
    }

    /// Fails if `open_steps` has misled a handler that has called it after publishing requests.
    fn check_count(&self, journal: &Journal, rolled_back: u64) -> Result<(), HandlerError> {
        if rolled_back > 0 && journal.open_steps() == 0 {
            return Err(miscounted::<S>());
        }
        let mut reply_types = journal.steps.values().map(|count| &count.reply_type);
        let handles_a_reply = reply_types
            .clone()
            .any(|reply_type| self.scope.handles(reply_type));
        match reply_types.next() {
            Some(reply_type) if !handles_a_reply => Err(unhandled_reply::<S>(reply_type)),
            _ => Ok(()),
        }
    }

    /// Stops waiting for steps and deadlines, and fails the requests that the saga has not answered.
    async fn end(&self, journal: &mut Journal) -> Result<(), HandlerError> {
        if journal
            .steps
            .values()
            .any(|count| count.open > 0 || count.has_uncounted)
        {
            steps::stop_awaiting(self.tx, self.run).await?;
            journal.steps.values_mut().for_each(|count| count.open = 0);
        }
        if journal.has_taken_requests {
            self.fail_unanswered().await?;
        }
        for deadline in take(&mut journal.deadlines) {
            self.cancel(deadline.message_id).await?;
        }
        Ok(())
    }

    async fn fail_unanswered(&self) -> Result<(), HandlerError> {
        let call = self.call.0;
        let tx = call.tx::<AnyTransaction>()?;
        for request in taken_requests::unanswered(self.tx, self.run).await? {
            let failure = RequestFailure::SagaEnded;
            call.context().fail_request(tx, &request, failure).await?;
        }
        Ok(())
    }

    async fn change_deadlines(
        &self,
        deadlines: &mut Vec<Deadline>,
        changes: BTreeMap<&'static str, Option<NewDeadline>>,
    ) -> Result<(), HandlerError> {
        let call = self.call.0;
        for (event_type, new) in changes {
            if let Some(position) = deadlines
                .iter()
                .position(|old| old.event_type == event_type)
            {
                self.cancel(deadlines.remove(position).message_id).await?;
            }
            let Some(NewDeadline { due, publish }) = new else {
                continue;
            };
            if !self.scope.handles(event_type) {
                return Err(unhandled_deadline::<S>(event_type));
            }
            let delay = due.delay(call.context().now());
            let options = PublishOptions::new()
                .delay(delay)
                .attribute(DEADLINE_OF, self.address().to_string());
            deadlines.push(Deadline {
                message_id: publish(call.context(), call.tx()?, options).await?,
                event_type: event_type.to_owned(),
                due_at: self.now + delay.min(Deadline::LONGEST),
                state: None,
            });
        }
        Ok(())
    }

    /// Cancels the delayed event of a deadline. If that is too late, the event is dropped when it arrives.
    async fn cancel(&self, deadline: Uuid) -> Result<(), HandlerError> {
        let call = self.call.0;
        let tx = call.tx::<AnyTransaction>()?;
        // `Context::cancel` would also write a row for each deadline. The journal already makes a late deadline harmless.
        let _ = self
            .tx
            .store
            .cancel_timer(tx.into(), &deadline.into(), None)
            .await?;
        Ok(())
    }
}

fn still_in_use<S: SagaState>() -> HandlerError {
    HandlerError::retry(format!(
        "the saga `{}` is still in use after its handler has returned: do not move it to another task",
        S::NAME
    ))
}

fn unhandled_deadline<S: SagaState>(event_type: &str) -> HandlerError {
    HandlerError::reject(format!(
        "the handler sets the deadline `{event_type}`, and no handler of this runtime takes that event with the saga `{}`: \
         add such a handler to `handlers![..]`, and replay the message",
        S::NAME
    ))
}

fn unhandled_reply<S: SagaState>(reply_type: &str) -> HandlerError {
    HandlerError::reject(format!(
        "the handler calls `open_steps`, which cannot count its requests, because no handler of this runtime takes \
         `{reply_type}` with the saga `{}`: add such a handler to `handlers![..]`, and replay the message",
        S::NAME
    ))
}

fn miscounted<S: SagaState>() -> HandlerError {
    HandlerError::retry(format!(
        "`open_steps` of saga `{}` has counted a request that a nested transaction has rolled back, and no other step is \
         open: let the handler fail with that transaction, or publish the request after it",
        S::NAME
    ))
}
