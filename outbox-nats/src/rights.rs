//! Lists the permissions that a service needs, and compares them with those of the connected user.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::join_all;
use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    internal::{ConsumerNeeds, ServiceNeeds},
    subject::{covers, union},
};

use crate::{
    api::{Api, JsonSettings},
    connection::{NatsRequestError, is_about},
    dlq::Dlq,
    durable::{
        settings::{is_provisioned, subscribed},
        transform::stored_filter,
    },
    peers,
    provision::Provision,
    scope::NatsScope,
    stream::{locate::locate, spec::nanos},
};

/// The token with which a check fills a wildcard.
const SAMPLE: &str = "outbox-check";
/// The functions of the API with which relays and consumers look into a stream.
const LOOK: [&str; 2] = ["STREAM.INFO", "STREAM.MSG.GET"];

/// The subjects that a service with [`Topology::Verify`](crate::Topology::Verify) uses.
#[doc(hidden)]
#[derive(Debug)]
pub struct Rights {
    pub publish: Vec<String>,
    pub subscribe: Vec<String>,
}

/// A service on one JetStream.
pub(crate) struct ServiceRights<'a> {
    pub(crate) provision: &'a Arc<Provision>,
    pub(crate) scope: &'a NatsScope,
    pub(crate) dlq: &'a Dlq,
    pub(crate) needs: &'a ServiceNeeds,
    /// Whether the service has `Topology::Verify`, if its contract says so.
    pub(crate) verifies: Option<bool>,
}

/// What a service sends, and where.
#[derive(Default)]
struct Uses {
    /// Functions of the API, without its prefix.
    requests: BTreeSet<String>,
    /// The stream and the durable of each acknowledgement, joined by a dot.
    durables: BTreeSet<String>,
    subjects: BTreeSet<String>,
    without_stream: BTreeSet<String>,
}

impl Uses {
    fn add(&mut self, functions: &[&str], target: &str) {
        self.requests.extend(
            functions
                .iter()
                .map(|function| format!("{function}.{target}")),
        );
    }
}

impl ServiceRights<'_> {
    fn api(&self) -> &Api {
        &self.provision.api
    }

    /// Returns the streams of `subjects`, and allows looking into them.
    async fn streams(
        &self,
        uses: &mut Uses,
        subjects: &[String],
    ) -> Result<Vec<String>, BrokerError> {
        let subjects = Vec::from_iter(
            subjects
                .iter()
                .map(|subject| self.scope.namespace.subject(subject)),
        );
        let mut located = locate(self.api(), &self.provision.streams, &subjects).await?;
        located.streams.remove(&self.dlq.stream);
        uses.without_stream.extend(located.missing);
        for stream in located.streams.keys() {
            self.look_into(uses, stream).await;
        }
        Ok(located.streams.into_keys().collect())
    }

    /// The permission for a temporary consumer also lets a user overwrite each other consumer of the stream. So only a stream
    /// behind a link gets it, whose large messages cannot be read in another way.
    async fn look_into(&self, uses: &mut Uses, stream: &str) {
        uses.add(&LOOK, stream);
        if self.api().domain().is_some() || self.api().is_remote(stream).await.unwrap_or_default() {
            uses.add(&["CONSUMER.CREATE"], stream);
        }
    }

    async fn uses(&self) -> Result<Uses, BrokerError> {
        let mut uses = Uses::default();
        uses.requests
            .extend(["INFO", "STREAM.NAMES", "CONSUMER.LIST.*"].map(str::to_owned));
        uses.add(&["STREAM.INFO"], &self.dlq.stream);
        for stream in &self.provision.streams {
            self.look_into(&mut uses, &stream.name).await;
        }
        let publishes = &self.needs.publishes;
        self.streams(&mut uses, publishes).await?;
        uses.subjects.extend(
            publishes
                .iter()
                .map(|subject| self.scope.namespace.subject(subject)),
        );
        for consumer in &self.needs.consumers {
            self.add_consumer(&mut uses, consumer).await?;
        }
        Ok(uses)
    }

    async fn add_consumer(
        &self,
        uses: &mut Uses,
        consumer: &ConsumerNeeds,
    ) -> Result<(), BrokerError> {
        let mut streams = self.streams(uses, &consumer.subjects).await?;
        if consumer.is_on_every_instance {
            for stream in streams {
                // The name of such a durable ends with the id of its runtime.
                let durable = format!("{stream}.*");
                uses.add(
                    &["CONSUMER.CREATE", "CONSUMER.INFO", "CONSUMER.MSG.NEXT"],
                    &durable,
                );
                uses.durables.insert(durable);
            }
            return Ok(());
        }
        let name = self.scope.durable(&consumer.name);
        uses.add(&["CONSUMER.INFO.*"], &name);
        // The consumer also reads a stream that has lost its subject, or whose last handler is removed.
        for stream in self.durables(&name).await.into_keys() {
            self.look_into(uses, &stream).await;
            streams.push(stream);
        }
        self.look_into(uses, &self.dlq.stream).await;
        uses.add(&["STREAM.MSG.DELETE"], &self.dlq.stream);
        uses.subjects.insert(self.dlq.subjects_of(&consumer.name));
        for stream in streams {
            let durable = format!("{stream}.{name}");
            uses.add(
                &["CONSUMER.CREATE", "CONSUMER.DELETE", "CONSUMER.MSG.NEXT"],
                &durable,
            );
            let info = self.api().stream(&stream).await;
            if info.is_ok_and(|info| {
                info.config
                    .get("retention")
                    .is_some_and(|it| it == "interest")
            }) {
                uses.add(
                    &["CONSUMER.CREATE", "CONSUMER.DELETE"],
                    &format!("{durable}-stand-in"),
                );
            }
            uses.durables.insert(durable);
        }
        Ok(())
    }

    /// Returns the settings of the durables with this name, by their streams. Leaves out the streams that do not answer.
    async fn durables(&self, name: &str) -> BTreeMap<String, JsonSettings> {
        let streams = self.scope.streams(self.api()).await.unwrap_or_default();
        let found = join_all(
            streams
                .iter()
                .map(|stream| self.api().consumer(stream, name)),
        )
        .await;
        let found = streams.into_iter().zip(found);
        found
            .filter_map(|(stream, info)| Some((stream, info.ok()?.config)))
            .collect()
    }

    /// Returns the permissions that are enough on each server of the account.
    pub(crate) async fn list(&self, inbox_prefix: &str) -> Result<Rights, BrokerError> {
        let uses = self.uses().await?;
        if let Some(subject) = uses.without_stream.first() {
            return Err(BrokerError::configuration(format!(
                "no stream stores messages for subject `{subject}`: run `outbox provision` for the service that has its stream"
            )));
        }
        let mut publish = Vec::from_iter(uses.subjects);
        for request in &uses.requests {
            // A server removes its own domain before it checks a subject, and keeps that of another server
            // (`generateJSMappingTable` in the server's `jetstream_api.go`).
            publish.extend([format!("$JS.API.{request}"), self.api().subject(request)]);
        }
        for durable in &uses.durables {
            // The second form has the domain and the account (`js_ack_fc_v2` in the server's `feature_flags.go`). A filter with
            // `>` would also allow the first form for other durables.
            publish.extend([
                format!("$JS.ACK.{durable}.*.*.*.*.*"),
                format!("$JS.ACK.*.*.{durable}.*.*.*.*.>"),
            ]);
        }
        let peers = self
            .scope
            .service()
            .map(|service| format!("{}.>", peers::prefix(&self.scope.namespace, service)));
        publish.extend(peers.clone());
        Ok(Rights {
            publish: union(publish.iter().map(String::as_str)),
            subscribe: [format!("{inbox_prefix}.>")]
                .into_iter()
                .chain(peers)
                .collect(),
        })
    }

    /// Returns the subjects that the service needs, and to which the connected user cannot publish.
    async fn denied(&self, uses: &Uses) -> Result<Vec<String>, BrokerError> {
        let api = self.api();
        let mut subjects = uses.subjects.clone();
        // The service runs without the other requests.
        let is_needed = |request: &&String| {
            !["INFO", "STREAM.NAMES", "CONSUMER.LIST.*"].contains(&request.as_str())
                && !request.starts_with("CONSUMER.INFO.*")
                && !["STREAM.INFO", "CONSUMER.CREATE"]
                    .iter()
                    .any(|function| **request == format!("{function}.{}", self.dlq.stream))
        };
        subjects.extend(
            uses.requests
                .iter()
                .filter(is_needed)
                .map(|request| api.subject(request)),
        );
        subjects.extend(
            uses.durables
                .iter()
                .map(|durable| api.subject(&format!("CONSUMER.INFO.{durable}"))),
        );
        let answers = join_all(subjects.iter().map(|subject| may_publish(api, subject))).await;
        let mut denied = Vec::new();
        for (subject, is_allowed) in subjects.into_iter().zip(answers) {
            denied.extend((!is_allowed?).then_some(subject));
        }
        for durable in &uses.durables {
            let usual = format!("$JS.ACK.{durable}.*.*.*.*.*");
            if !may_publish(api, &usual).await?
                && !may_publish(api, &format!("$JS.ACK.*.*.{durable}.*.*.*.*.*")).await?
            {
                denied.push(usual);
            }
        }
        Ok(denied)
    }

    /// Describes each thing that keeps the service from running as the connected user.
    pub(crate) async fn missing(&self) -> Result<Vec<String>, BrokerError> {
        let uses = self.uses().await?;
        let denied = self.denied(&uses).await?;
        let denied = denied
            .iter()
            .map(|subject| format!("the user has no permission to publish to `{subject}`"));
        let mut missing = Vec::from_iter(denied);
        // A user who cannot create the dead-letter stream runs with `Topology::Verify`.
        let verifies = match self.verifies {
            Some(verifies) => verifies,
            None => !self.may_create(&self.dlq.stream).await?,
        };
        let mut absent = Vec::new();
        for stream in self.absent_streams().await? {
            if verifies || !self.may_create(stream).await? {
                absent.push(format!("stream `{stream}` does not exist"));
            }
        }
        if verifies {
            for consumer in self
                .needs
                .consumers
                .iter()
                .filter(|it| !it.is_on_every_instance)
            {
                absent.extend(self.absent_filters(consumer).await?);
            }
        }
        missing.extend(
            absent
                .iter()
                .map(|text| format!("{text}: run `outbox provision`")),
        );
        if missing.is_empty() {
            match self.compare_streams().await {
                Err(error) if error.kind() == BrokerErrorKind::Configuration => {
                    missing.push(error.to_string())
                }
                compared => compared?,
            }
        }
        let configured = Vec::from_iter(self.provision.streams.iter().flat_map(|it| &it.subjects));
        let without_stream = uses
            .without_stream
            .iter()
            .filter(|subject| !configured.iter().any(|own| covers(own, subject)));
        missing.extend(
            without_stream
                .map(|subject| format!("no stream stores messages for subject `{subject}`")),
        );
        Ok(missing)
    }

    /// Fails as the start would for the settings of the service's streams, and for the owner of its dead letters.
    async fn compare_streams(&self) -> Result<(), BrokerError> {
        let has_dlq = self.has_durable();
        // Without the database, the installation is unknown.
        if has_dlq
            && self
                .scope
                .owner
                .as_ref()
                .is_some_and(|owner| !owner.installation.is_nil())
        {
            self.dlq.check_if_permitted().await?;
        }
        if self.verifies == Some(true) {
            self.provision.ensure_once().await?;
            if has_dlq {
                self.dlq.compare().await?;
            }
        }
        Ok(())
    }

    fn has_durable(&self) -> bool {
        self.needs
            .consumers
            .iter()
            .any(|consumer| !consumer.is_on_every_instance)
    }

    async fn may_create(&self, stream: &str) -> Result<bool, BrokerError> {
        may_publish(
            self.api(),
            &self.api().subject(&format!("STREAM.CREATE.{stream}")),
        )
        .await
    }

    /// Returns the service's own streams that the server lacks.
    async fn absent_streams(&self) -> Result<Vec<&str>, BrokerError> {
        let configured = self.provision.streams.iter().map(|stream| &stream.name);
        let mut absent = Vec::new();
        for stream in configured.chain(self.has_durable().then_some(&self.dlq.stream)) {
            match self.api().stream(stream).await {
                Err(error) if error.is_missing() => absent.push(stream.as_str()),
                Err(error) if !error.is_denied() => {
                    return Err(error.while_doing(format_args!("look up stream `{stream}`")));
                }
                _ => {}
            }
        }
        Ok(absent)
    }

    /// Describes the durables, filters and settings of a consumer that a start with `Topology::Verify` would miss.
    async fn absent_filters(&self, consumer: &ConsumerNeeds) -> Result<Vec<String>, BrokerError> {
        let unmoved = consumer
            .subjects
            .iter()
            .filter(|subject| !consumer.is_moved(subject));
        let subjects = Vec::from_iter(unmoved.map(|subject| self.scope.namespace.subject(subject)));
        let name = self.scope.durable(&consumer.name);
        let mut absent = Vec::new();
        if self.durables(&name).await.values().any(is_provisioned) {
            return Ok(absent);
        }
        for (stream, subjects) in locate(self.api(), &self.provision.streams, &subjects)
            .await?
            .streams
        {
            let durable = format!("consumer `{name}` of stream `{stream}`");
            let actual = match self.api().consumer(&stream, &name).await {
                Ok(info) => info.config,
                Err(error) if error.is_denied() || stream == self.dlq.stream => continue,
                Err(error) if error.is_missing() => {
                    absent.push(format!("{durable} does not exist"));
                    continue;
                }
                Err(error) => return Err(error.while_doing(format_args!("look up {durable}"))),
            };
            if is_provisioned(&actual) {
                continue;
            }
            if actual.get("ack_wait") != Some(&nanos(consumer.ack_wait)) {
                absent.push(format!("{durable} has another `ack_wait`"));
            }
            let settings = self.provision.settings(&stream).await?;
            let present = subscribed(&actual);
            let filters = subjects
                .iter()
                .filter_map(|subject| stored_filter(&settings, subject).ok());
            let lacking =
                filters.filter(|filter| !present.iter().any(|other| covers(other, filter)));
            absent.extend(lacking.map(|filter| format!("{durable} lacks the subject `{filter}`")));
        }
        Ok(absent)
    }
}

/// Returns whether the user may publish to the subjects of `filter`.
///
/// The server first checks the subject. Then it refuses a reserved reply subject, before any subscriber gets the message
/// (`processInboundClientMsg` in its `client.go`).
async fn may_publish(api: &Api, filter: &str) -> Result<bool, BrokerError> {
    let tokens = filter.split('.').map(|token| {
        if matches!(token, "*" | ">") {
            SAMPLE
        } else {
            token
        }
    });
    let subject = Vec::from_iter(tokens).join(".");
    let answer = match api.client.current() {
        Some(connection) => connection.refusal_of(&subject, api.timeout).await,
        None => Err(NatsRequestError::Disconnected),
    };
    match answer {
        Ok(refusal) => Ok(!is_about(&refusal, &subject)),
        Err(error) => Err(BrokerError::unavailable(format!(
            "NATS has not answered for subject `{filter}`"
        ))
        .with_source(error)),
    }
}
