//! Defines [`JetStream`], and implements the broker traits of `outbox-core` for it. Most methods delegate to other
//! modules.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::stream::BoxStream;
use outbox_core::broker::{
    Broker, BrokerError, BrokerErrorKind, BrokerInfo, ConsumerProgress, ConsumerSpec, DeadLetter,
    DeliveryHandle, FoundMessage, History, Inspect, Instance, IntoBroker, MessageQuery, Owner,
    PassedMessage, PassedRange, Peers, Publisher, PublishingBroker, SearchResult, ServerInfo,
    StartAt, StreamChange, StreamPosition, StreamWindow, SubscribingBroker, Subscription,
    WireMessage, async_trait,
};
use outbox_core::internal::ServiceNeeds;

use crate::{
    api::{AckSubject, Api, SideConnection},
    connection::{ConnectSettings, ReconnectingClient},
    consumer::{ConsumerReader, JetStreamSubscription},
    dlq::Dlq,
    durable::{
        passed,
        position::{DurablePositions, oldest_unsettled},
        twin::TwinWatch,
    },
    erase::erase,
    inspect::{
        found, permissions,
        progress::{merge, of_durable, progress},
        repair::is_repaired,
        search::find,
        streams::{event_streams, has_consumer},
        waiting::visit_waiting,
        warnings::warnings,
    },
    layout::Layout,
    ownership,
    peers::NatsPeers,
    provision::Provision,
    publisher::JetStreamPublisher,
    rights::{Rights, ServiceRights},
    scope::NatsScope,
    stream::change::stream_change,
    subscription::JetStreamDelivery,
};

/// The longest name of a consumer's durable, in bytes. NATS accepts a little more. That leaves room for the suffixes
/// that outbox appends: `-stand-in` for a temporary replacement, and a runtime's id for a consumer on every instance.
const MAX_DURABLE: usize = 240;

/// NATS JetStream as the broker of an outbox.
///
/// Cloning is cheap. All clones share one connection, and each [`publisher`](PublishingBroker::publisher) opens another
/// one. Lost connections are replaced automatically.
#[derive(Clone)]
pub struct JetStream {
    inner: Arc<Inner>,
    scope: NatsScope,
    dlq: Arc<Dlq>,
}

/// The state that all clones of a [`JetStream`] share, even clones that act for different services.
pub(crate) struct Inner {
    pub(crate) settings: Arc<ConnectSettings>,
    pub(crate) api: Api,
    pub(crate) provision: Arc<Provision>,
    pub(crate) layout: Layout,
    pub(crate) positions: DurablePositions,
    pub(crate) twins: TwinWatch,
}

impl JetStream {
    pub(crate) fn new(inner: impl Into<Arc<Inner>>, scope: NatsScope) -> Self {
        let inner = inner.into();
        let topology = inner.provision.topology;
        let dlq = Arc::new(Dlq::new(
            inner.api.clone(),
            &scope,
            &inner.layout.dead_letters,
            topology,
        ));
        Self { inner, scope, dlq }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_owner(&self, owner: &Owner) -> Self {
        let scope = NatsScope {
            owner: Some(Arc::new(owner.clone())),
            ..self.scope.clone()
        };
        Self::new(self.inner.clone(), scope)
    }

    /// Returns whether the connection that all clones of this value share is up. The separate connections of publishers
    /// do not count.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.inner.api.client.current().is_some()
    }

    /// Returns the error of the last attempt to connect, if that attempt has failed. Like `is_connected`, this method
    /// describes the connection that all clones share.
    #[must_use]
    pub fn connection_error(&self) -> Option<BrokerError> {
        self.inner
            .api
            .client
            .connect_error()
            .as_deref()
            .map(BrokerError::from)
    }

    /// Creates or compares the configured streams.
    pub(crate) async fn ensure_streams(&self) -> Result<(), BrokerError> {
        // Without this check, a server without JetStream would give less helpful errors.
        match self.inner.api.account().await {
            Err(error) if !error.is_denied() => Err(error.while_doing("use JetStream")),
            _ => self.inner.provision.ensure_once().await,
        }
    }

    /// Creates or changes the configured streams, and returns their names. Later subscriptions change nothing for the running build.
    #[doc(hidden)]
    pub async fn provision(&self) -> Result<Vec<String>, BrokerError> {
        let provision = &self.inner.provision;
        provision.is_before_deploy.store(true, Ordering::Relaxed);
        self.ensure_streams().await?;
        Ok(provision
            .streams
            .iter()
            .map(|stream| stream.name.clone())
            .collect())
    }

    /// Returns the name of the service's dead-letter stream.
    #[doc(hidden)]
    #[must_use]
    pub fn dead_letter_stream(&self) -> &str {
        &self.dlq.stream
    }

    /// Returns the permissions of a service with `Topology::Verify`.
    #[doc(hidden)]
    pub async fn rights(&self, needs: &ServiceNeeds) -> Result<Rights, BrokerError> {
        let inbox_prefix = self.inner.layout.inbox_prefix.as_deref();
        self.service_rights(needs)
            .list(inbox_prefix.unwrap_or("_INBOX"))
            .await
    }

    /// Describes each thing that keeps the service from running as the connected user. No subscriber gets a message.
    #[doc(hidden)]
    pub async fn missing_rights(&self, needs: &ServiceNeeds) -> Result<Vec<String>, BrokerError> {
        self.service_rights(needs).missing().await
    }

    fn service_rights<'a>(&'a self, needs: &'a ServiceNeeds) -> ServiceRights<'a> {
        ServiceRights {
            provision: &self.inner.provision,
            scope: &self.scope,
            dlq: &self.dlq,
            needs,
            verifies: self.inner.layout.verifies,
        }
    }

    fn reader(&self, spec: &ConsumerSpec) -> ConsumerReader {
        ConsumerReader {
            api: self.inner.api.clone(),
            provision: Arc::clone(&self.inner.provision),
            positions: self.inner.positions.clone(),
            scope: self.scope.clone(),
            dlq: self.dlq.stream.clone(),
            spec: spec.clone(),
            instance: None,
        }
    }

    fn check_consumer(&self, name: &str) -> Result<(), BrokerError> {
        check_name(name)?;
        let durable = self.scope.durable(name);
        if durable.len() > MAX_DURABLE {
            let message = format!(
                "the name of durable `{durable}` is longer than {MAX_DURABLE} bytes; shorten the name of the consumer, \
                 the service or the namespace"
            );
            return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
        }
        Ok(())
    }

    /// Checks the consumer's name, the owner of the service, and the configured streams.
    async fn check_service(&self, spec: &ConsumerSpec) -> Result<(), BrokerError> {
        self.check_consumer(&spec.name)?;
        // The dead-letter stream records which installation (one set of outbox's tables) owns the service's name. A new
        // consumer has no durable yet that could show the owner. So without this check, a service of the same name in
        // another installation could create that durable.
        self.dlq.check_if_permitted().await?;
        self.inner.provision.ensure_once().await
    }
}

#[async_trait]
impl PublishingBroker for JetStream {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        let Inner {
            api,
            settings,
            provision,
            ..
        } = &*self.inner;
        let client = ReconnectingClient::open(settings.clone());
        // An unavailable broker is no error here, because the client keeps trying to connect.
        if let Err(error) = client.first_attempt().await
            && error.kind == BrokerErrorKind::Configuration
        {
            return Err(BrokerError::from(&*error));
        }
        Ok(Arc::new(JetStreamPublisher::new(
            api.with_client(client),
            provision.clone(),
            self.scope.namespace.clone(),
            api.timeout,
        )))
    }

    fn can_lose_confirmed(&self) -> bool {
        true
    }

    fn peers(&self, service: &str) -> Option<Arc<dyn Peers>> {
        Some(Arc::new(NatsPeers {
            api: self.inner.api.clone(),
            namespace: self.scope.namespace.clone(),
            service: service.to_owned(),
        }))
    }

    async fn check_loss_permissions(&self) -> Result<(), BrokerError> {
        for stream in self
            .inner
            .provision
            .streams
            .iter()
            .filter(|stream| !stream.copies())
        {
            permissions::require_for_positions(&self.inner.api, &stream.name, None).await?;
        }
        Ok(())
    }

    fn describe(&self) -> BrokerInfo {
        let Inner {
            api,
            settings,
            layout,
            ..
        } = &*self.inner;
        let mut info = layout.describe();
        let addresses =
            settings
                .servers
                .comparable()
                .into_iter()
                .map(|address| match &layout.domain {
                    Some(domain) => format!("{address}/{domain}"),
                    None => address,
                });
        info.addresses = addresses.collect();
        let server = api
            .client
            .current()
            .map(|connection| connection.nats.server_info());
        let scheme = settings.scheme(server.as_ref());
        info.settings
            .extend((scheme != "nats").then(|| ("scheme".to_owned(), scheme.to_owned())));
        info
    }
}

#[async_trait]
#[doc(hidden)]
impl SubscribingBroker for JetStream {
    fn owned_by(&self, owner: &Owner) -> Arc<dyn SubscribingBroker> {
        Arc::new(self.with_owner(owner))
    }

    async fn unsubscribe(&self, spec: &ConsumerSpec, subject: &str) -> Result<bool, BrokerError> {
        if spec.subjects.is_empty() {
            return Ok(false);
        }
        self.reader(spec).unsubscribe(subject).await
    }

    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<Box<dyn Subscription>, BrokerError> {
        self.check_service(spec).await?;
        let subscription = JetStreamSubscription::open(self.reader(spec)).await?;
        self.dlq.ensure().await?;
        Ok(subscription)
    }

    async fn subscribe_instance(
        &self,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        self.check_service(spec).await?;
        JetStreamSubscription::open(ConsumerReader {
            instance: Some(*instance),
            ..self.reader(spec)
        })
        .await
    }

    async fn check(&self, specs: &[ConsumerSpec]) -> Result<(), BrokerError> {
        self.dlq.check_if_permitted().await?;
        for spec in specs {
            self.check_consumer(&spec.name)?;
            self.inner.provision.ensure_once().await?;
            self.reader(spec).check().await?;
        }
        Ok(())
    }

    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        let Inner { api, positions, .. } = &*self.inner;
        let mut oldest = None;
        let name = self.scope.durable(&spec.name);
        let streams = positions.streams_of(&name);
        if streams.is_empty() {
            let message = format!("consumer `{name}` has not subscribed yet");
            return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
        }
        for stream in streams {
            oldest = oldest.max(oldest_unsettled(api, positions, &stream, &name).await?);
        }
        Ok(oldest)
    }

    async fn read_passed(
        &self,
        range: &PassedRange,
    ) -> Result<Vec<BoxStream<'static, Result<PassedMessage, BrokerError>>>, BrokerError> {
        passed::read(
            &self.inner.api,
            &SideConnection::new(&self.inner.settings),
            &self.scope.namespace,
            range,
        )
        .await
    }

    async fn copy_dead_letter(&self, letter: &DeadLetter) -> Result<(), BrokerError> {
        self.dlq.check_if_permitted().await?;
        self.dlq.store(letter).await.map(drop)
    }

    async fn delete_copy(
        &self,
        consumer: &str,
        origin: &StreamPosition,
    ) -> Result<(), BrokerError> {
        self.dlq.check_if_permitted().await?;
        self.dlq.delete(consumer, origin).await
    }
}

#[async_trait]
#[doc(hidden)]
impl Inspect for JetStream {
    async fn take_over(&self) -> Result<Vec<String>, BrokerError> {
        ownership::take_over(&self.inner.api, &self.scope, &self.dlq).await
    }

    async fn remove_consumer(&self, name: &str) -> Result<bool, BrokerError> {
        self.check_consumer(name)?;
        let Inner { api, positions, .. } = &*self.inner;
        ownership::remove_consumer(api, &self.scope, positions, name).await
    }

    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let Inner { api, positions, .. } = &*self.inner;
        self.dlq.check_if_permitted().await?;
        progress(api, &self.scope, positions, &self.dlq).await
    }

    async fn has_consumer(&self, subject: &str) -> Result<bool, BrokerError> {
        has_consumer(&self.inner.api, &self.scope.namespace.subject(subject)).await
    }

    async fn progress(
        &self,
        consumer: &str,
        subjects: &[String],
    ) -> Result<Option<ConsumerProgress>, BrokerError> {
        let Inner { api, positions, .. } = &*self.inner;
        let reader = self.reader(&ConsumerSpec {
            name: consumer.to_owned(),
            subjects: subjects.to_vec(),
            ack_wait: Duration::ZERO,
            start: StartAt::default(),
            order: None,
            history: History::Unknown,
            recorded: Default::default(),
            keys: Default::default(),
            sagas: Default::default(),
            limits: Default::default(),
        });
        let name = reader.name();
        let mut all = Vec::new();
        for stream in reader.streams().await? {
            match api.consumer(&stream, &name).await {
                Ok(info) if self.scope.consumer(&name, &info.config).is_some() => {
                    self.inner.twins.check(api, &stream, &name, &info).await?;
                    all.push(
                        of_durable(api, &self.scope, positions, &stream, consumer, &info).await?,
                    );
                }
                Err(error) if !error.is_missing() => {
                    return Err(error.while_doing(format_args!(
                        "look up consumer `{name}` of stream `{stream}`"
                    )));
                }
                _ => {}
            }
        }
        Ok(all.into_iter().reduce(merge))
    }

    async fn redeliver(&self, receipt: &str) -> Result<bool, BrokerError> {
        // The receipt is the subject to which the request for a redelivery is sent. The receipt comes from the
        // database, so it is checked first. A forged one could make this connection publish to any subject.
        let is_subject = receipt.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_subject || AckSubject::parse(receipt).is_none() {
            return Ok(false);
        }
        let delivery = JetStreamDelivery::new(self.inner.api.clone(), receipt.into());
        delivery.nak(Duration::ZERO).await.map(|()| true)
    }

    async fn find(&self, wanted: &MessageQuery) -> Result<SearchResult<FoundMessage>, BrokerError> {
        find(&self.inner.api, &self.scope, &self.dlq.stream, wanted).await
    }

    async fn visit_waiting(
        &self,
        consumer: Option<&str>,
        limit: usize,
        visit: &mut (dyn FnMut(FoundMessage) + Send),
    ) -> Result<Vec<String>, BrokerError> {
        let api = &self.inner.api;
        visit_waiting(api, &self.scope, &self.dlq.stream, consumer, limit, visit).await
    }

    async fn read(&self, position: &StreamPosition) -> Result<Option<WireMessage>, BrokerError> {
        found::read(&self.inner.api, &self.scope.namespace, position).await
    }

    async fn erase(
        &self,
        position: &StreamPosition,
        consumer: &str,
    ) -> Result<Vec<String>, BrokerError> {
        let erased = erase(&self.inner.api, position, &self.scope.durable(consumer)).await;
        erased.map_err(|error| {
            error.while_doing(format_args!(
                "delete a message of stream `{}`",
                position.stream
            ))
        })
    }

    async fn server(&self) -> Result<ServerInfo, BrokerError> {
        let api = &self.inner.api;
        let version = api.client.current().map_or_else(String::new, |connection| {
            format!("NATS {}", connection.nats.server_info().version)
        });
        let streams = event_streams(api, &self.scope, &self.dlq.stream).await?;
        let warnings = streams
            .found
            .iter()
            .flat_map(|stream| warnings(&stream.name, &stream.info.config));
        Ok(ServerInfo::new(version, warnings.collect()))
    }

    async fn stream_change(&self, since: &StreamWindow) -> Result<StreamChange, BrokerError> {
        stream_change(&self.inner.api, since).await
    }

    async fn is_repaired(&self, before: &StreamWindow) -> Result<bool, BrokerError> {
        is_repaired(
            &self.inner.api,
            SideConnection::new(&self.inner.settings),
            before,
        )
        .await
    }
}

#[diagnostic::do_not_recommend]
impl IntoBroker for JetStream {
    fn into_broker(self) -> Broker {
        Broker::Direct(Arc::new(self))
    }
}

/// Checks that a consumer's name is valid in a durable's name, and as a token of a subject.
fn check_name(name: &str) -> Result<(), BrokerError> {
    let wrong = |c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c);
    if name.is_empty() || name.len() > 200 || name.contains(wrong) {
        return Err(BrokerError::new(
            BrokerErrorKind::Configuration,
            format!(
                "consumer name {name:?} is not allowed: it must be 1 to 200 bytes without blanks and `.`, `*`, `>`, `/`, `\\`"
            ),
        ));
    }
    Ok(())
}

impl fmt::Debug for JetStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JetStream")
            .field("servers", &self.inner.settings.servers.display_addresses())
            .field("namespace", &self.scope.namespace.get())
            .field("connected", &self.is_connected())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::check_name;

    #[test]
    fn names_that_nats_cannot_take_are_refused() {
        for name in ["", "a.b", "a b", "a*", ">", "a/b", "a\\b", "a\n"] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
        assert!(check_name("shipping-v1_x").is_ok());
    }
}
