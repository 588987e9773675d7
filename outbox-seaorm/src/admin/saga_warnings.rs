//! Finds the sagas that an action concerns, where the planned messages do not name them.

use std::collections::BTreeSet;

use outbox_core::{
    broker::WireMessage,
    internal::{SagaAddress, counted},
    store::{Component, RuntimeStore},
};

use super::{
    action::Action,
    error::AdminError,
    handle::Admin,
    plan::{MessageLocation, Plan, PlannedMessage},
    sql::retrying,
};
use crate::saga::steps;

/// The most retrying messages of one plan whose saga is looked up. Each takes several queries.
const LOOKED_UP: usize = 100;

impl Admin {
    pub(super) async fn warn_of_sagas(&self, plan: &mut Plan) -> Result<(), AdminError> {
        if !self.has_sagas() {
            return Ok(());
        }
        let warnings = match &plan.action {
            Action::Pause(Component::Consumer(name)) | Action::RemoveConsumer(name) => {
                self.sagas_that_need(name).await?
            }
            Action::RemoveSubject(removal) => self.sagas_that_need(&removal.consumer).await?,
            Action::RetryNow(_) | Action::DeadLetterNow(_) => {
                return self.find_sagas_of_retries(&mut plan.messages).await;
            }
            _ => Vec::new(),
        };
        plan.warnings.extend(warnings);
        Ok(())
    }

    /// Describes the open sagas whose messages or steps a consumer handles.
    async fn sagas_that_need(&self, consumer: &str) -> Result<Vec<String>, AdminError> {
        let processes = self.own_processes().await?;
        let builds = processes
            .iter()
            .filter_map(|process| process.consumer(consumer));
        let handlers = Vec::from_iter(builds.flat_map(|build| &build.handlers));
        let mut warnings = Vec::new();
        for open in self.store().open_sagas().await? {
            if handlers
                .iter()
                .any(|handler| handler.saga.as_ref() == Some(&open.name))
            {
                warnings.push(format!(
                    "The consumer handles the replies and deadlines of {} `{}`.",
                    crate::saga::read::capped_count(open.count, "open saga"),
                    open.name
                ));
            }
        }
        for awaited in steps::count_awaited(self.store()).await? {
            if handlers
                .iter()
                .any(|handler| handler.event_type.as_ref() == Some(&awaited.event_type))
            {
                warnings.push(format!(
                    "The consumer handles `{}`. The sagas `{}` of service {} wait for {} of that type.",
                    awaited.event_type,
                    awaited.saga,
                    awaited.service,
                    counted(awaited.count, "step")
                ));
            }
        }
        Ok(warnings)
    }

    /// Adds their sagas to retrying messages. The attempt log, which lists such messages, lacks their headers.
    async fn find_sagas_of_retries(
        &self,
        messages: &mut [PlannedMessage],
    ) -> Result<(), AdminError> {
        let store = self.store();
        let processes = store.processes().await?;
        let services = BTreeSet::from_iter(processes.iter().map(|process| &process.service));
        let retries = messages
            .iter_mut()
            .filter(|message| message.location == MessageLocation::Pending(None));
        for message in retries.take(LOOKED_UP) {
            let mut saga = None;
            if let Some((consumer, id)) = message.consumer.as_ref().zip(message.attempt_id)
                && let Some(headers) = retrying::queued_headers(store, consumer, id).await?
            {
                let queued = WireMessage {
                    headers,
                    ..WireMessage::default()
                };
                saga = SagaAddress::concerned_by(&queued);
            } else if let Some(id) = message.message_id {
                for service in &services {
                    saga = saga.or(steps::asker(store, service, id).await?);
                }
            }
            message.saga = saga.map(Box::new);
        }
        Ok(())
    }
}
