//! Changes of a deployment that need an operator: a recreated database, a removed consumer, a retired service.

use super::error::AdminError;
use crate::store::part::Part;
use crate::{
    broker::{Broker, SubscribingBroker},
    bus::Bus,
    error::StoreError,
    store::{AdminStore, OrderedStore, Process},
};

impl<S: AdminStore + OrderedStore> Bus<S> {
    /// The runtimes of all services in this database, in the order of their starts. Recently ended ones are included.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or the tables are missing.
    pub async fn processes(&self) -> Result<Vec<Process>, StoreError> {
        self.store().processes().await
    }

    /// Makes this database the owner of the service's durable consumers and dead letters in the broker. Returns their
    /// names. Call it after the database was recreated or renamed.
    ///
    /// The consumers keep their positions, so acknowledged messages are not delivered again.
    ///
    /// # Errors
    ///
    /// [`AdminError::Broker`] if a process of the previous owner still reads messages, or if a right is missing.
    pub async fn take_over<B: Broker>(
        &self,
        broker: &B,
        operator: &str,
        reason: &str,
    ) -> Result<Vec<String>, AdminError> {
        let taken = self.store().ordered(broker.clone()).take_over().await?;
        if !taken.is_empty() {
            self.record(operator, "take-over", &taken.join(", "), reason)
                .await?;
        }
        Ok(taken)
    }

    /// Deletes a consumer of this service: its waiting messages, its position in the broker, its inbox rows and its pause.
    /// Its dead letters stay.
    ///
    /// A later consumer of this name is new. It also handles those messages of the stream that this one has handled.
    ///
    /// # Errors
    ///
    /// [`AdminError::Refused`] if a live process runs the consumer, or if the service has no such consumer. After another
    /// error, call this method again.
    pub async fn remove_consumer<B: Broker>(
        &self,
        broker: &B,
        name: &str,
        operator: &str,
        reason: &str,
    ) -> Result<(), AdminError> {
        let (store, service) = (self.store(), self.service());
        let own = self.own_processes().await?;
        let mut processes = own.clone();
        processes.retain(|process| process.consumer(name).is_some());
        refuse_live(&processes, &format!("consumer `{name}`"))?;
        let existed = store.ordered(broker.clone()).remove_consumer(name).await?;
        if !store.forget_consumer(name).await? && !existed && processes.is_empty() {
            return Err(AdminError::Refused(format!(
                "service `{service}` has no consumer `{name}`: `outbox status` lists its consumers"
            )));
        }
        let part = Part::Consumer(name.to_owned());
        store.set_pause(&part, None).await?;
        // The last entry of the service and of each other consumer stays.
        for (place, process) in own.iter().enumerate() {
            let later = own.get(place + 1..).unwrap_or_default();
            let has_successor = |other| later.iter().any(|it| it.consumer(other).is_some());
            let mut consumers = process.description.consumers.iter();
            if process.consumer(name).is_some()
                && !later.is_empty()
                && consumers.all(|other| other.name == name || has_successor(&other.name))
            {
                store.delete_process(process.id).await?;
            }
        }
        Ok(self
            .record(operator, "remove", &part.to_string(), reason)
            .await?)
    }

    /// Deletes the entries of this service's ended runtimes, so that other services in the database can start with another
    /// broker. Events of this service that wait in the outbox then go to that broker, too.
    ///
    /// # Errors
    ///
    /// [`AdminError::Refused`] if a runtime of the service is live.
    pub async fn forget_service(&self, operator: &str, reason: &str) -> Result<(), AdminError> {
        let processes = self.own_processes().await?;
        refuse_live(&processes, &format!("service `{}`", self.service()))?;
        for process in processes {
            self.store().delete_process(process.id).await?;
        }
        let subject = format!("service {}", self.service());
        Ok(self.record(operator, "forget", &subject, reason).await?)
    }

    pub(super) async fn own_processes(&self) -> Result<Vec<Process>, StoreError> {
        let mut processes = self.processes().await?;
        processes.retain(|process| process.service == self.service());
        Ok(processes)
    }
}

fn refuse_live(processes: &[Process], what: &str) -> Result<(), AdminError> {
    match processes.iter().find(|process| process.is_live()) {
        Some(process) => Err(AdminError::Refused(format!(
            "{what} still runs ({}): stop it first. A killed process counts as running for 50 seconds",
            process.description.host
        ))),
        None => Ok(()),
    }
}
