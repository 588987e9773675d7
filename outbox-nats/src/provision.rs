//! Creates the streams that the application has configured, at the start and whenever one is found missing.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox_core::{Backoff, broker::BrokerError};
use parking_lot::Mutex;
use serde_json::Value;

use crate::{
    api::{Api, JsonSettings, code},
    inspect::warnings::{LossySetting, check_confirms, losses, warnings},
    stream::{ensure::Ensured, spec::StreamSpec},
    text::chain,
    topology::Topology,
};

/// The shortest time between two attempts to create a missing stream in the background.
const RECREATE_INTERVAL: Duration = Duration::from_secs(2);

/// The pauses between two looks at a stream to which this process has added subjects.
const WATCH_SUBJECTS: Backoff =
    Backoff::exponential(Duration::from_millis(500), Duration::from_secs(30));

/// The streams that the application has configured, and the topology that says whether outbox may change them.
#[derive(Debug)]
pub(crate) struct Provision {
    pub(crate) api: Api,
    pub(crate) streams: Vec<StreamSpec>,
    pub(crate) topology: Topology,
    /// The process is `outbox provision`, and reads no messages.
    pub(crate) is_before_deploy: AtomicBool,
    /// [`ensure_once`](Self::ensure_once) has succeeded.
    is_ensured: AtomicBool,
    /// A background task is creating the missing streams, or has just done so.
    is_recreating: AtomicBool,
    /// The streams whose settings have passed [`check`](Self::check).
    accepted: Mutex<BTreeSet<String>>,
    /// The streams to which this process has added subjects.
    extended: Mutex<BTreeSet<String>>,
}

impl Provision {
    pub(crate) fn new(api: Api, streams: Vec<StreamSpec>, topology: Topology) -> Self {
        Self {
            api,
            streams,
            topology,
            is_before_deploy: AtomicBool::new(false),
            is_ensured: AtomicBool::new(false),
            is_recreating: AtomicBool::new(false),
            accepted: Mutex::default(),
            extended: Mutex::default(),
        }
    }

    pub(crate) fn is_before_deploy(&self) -> bool {
        self.is_before_deploy.load(Ordering::Relaxed)
    }

    /// Creates the configured streams that are missing, and compares the others with their configuration. The topology
    /// decides what happens with a difference. After one success, further calls do nothing.
    pub(crate) async fn ensure_once(self: &Arc<Self>) -> Result<(), BrokerError> {
        if self.is_ensured.load(Ordering::Acquire) {
            return Ok(());
        }
        for stream in &self.streams {
            if stream.ensure(&self.api, self.topology).await? == Ensured::Changed {
                self.watch_subjects(stream);
            }
            self.check_once(&stream.name).await?;
        }
        self.is_ensured.store(true, Ordering::Release);
        Ok(())
    }

    /// Keeps adding the subjects of `stream` for as long as the broker is in use. A process that has read the stream before this
    /// one's change removes them with its own change, however late that arrives.
    fn watch_subjects(self: &Arc<Self>, stream: &StreamSpec) {
        if !self.extended.lock().insert(stream.name.clone()) {
            return;
        }
        let provision = Arc::downgrade(self);
        let stream = stream.clone();
        tokio::spawn(async move {
            for round in 1.. {
                tokio::time::sleep(WATCH_SUBJECTS.delay(round)).await;
                let Some(provision) = provision.upgrade() else {
                    return;
                };
                // The error of a subject that has moved to another stream would repeat.
                if let Err(error) = provision.restore_subjects(&stream).await {
                    tracing::debug!("{}", chain(&error));
                }
            }
        });
    }

    async fn restore_subjects(&self, stream: &StreamSpec) -> Result<(), BrokerError> {
        let is_extended = self.extended.lock().contains(&stream.name);
        if is_extended && stream.lacks_subjects(&self.api).await {
            stream.ensure(&self.api, self.topology).await?;
        }
        Ok(())
    }

    /// Creates those configured streams that do not exist, and adds the subjects again that this process has added before.
    pub(crate) async fn create_missing(self: &Arc<Self>) -> Result<(), BrokerError> {
        if self.topology == Topology::Verify {
            return Ok(());
        }
        for stream in &self.streams {
            let is_missing = self
                .api
                .stream(&stream.name)
                .await
                .is_err_and(|error| error.is(code::STREAM_NOT_FOUND));
            if !is_missing {
                self.restore_subjects(stream).await?;
            } else if stream.ensure(&self.api, self.topology).await? == Ensured::Changed {
                self.watch_subjects(stream);
            }
        }
        Ok(())
    }

    /// Reacts to a publish that found no stream. If a configured stream carries `subject`, the missing streams are
    /// created in the background.
    pub(crate) fn stream_is_missing(self: &Arc<Self>, subject: &str) {
        let is_configured = |stream: &StreamSpec| !stream.copies() && stream.carries(subject);
        if self.topology == Topology::Verify || !self.streams.iter().any(is_configured) {
            return;
        }
        let is_under_way = self.is_recreating.swap(true, Ordering::AcqRel);
        if is_under_way {
            return;
        }
        let provision = self.clone();
        tokio::spawn(async move {
            if let Err(error) = provision.create_missing().await {
                tracing::warn!("{}", chain(&error));
            }
            tokio::time::sleep(RECREATE_INTERVAL).await;
            provision.is_recreating.store(false, Ordering::Release);
        });
    }

    /// Returns whether the application has configured `stream` as a copy of other streams.
    pub(crate) fn copies(&self, stream: &str) -> bool {
        self.streams
            .iter()
            .any(|spec| spec.name == stream && spec.copies())
    }

    /// Reads a stream's settings. The result is empty without the permission to read them.
    pub(crate) async fn settings(&self, stream: &str) -> Result<JsonSettings, BrokerError> {
        match self.api.stream(stream).await {
            Ok(info) => Ok(info.config),
            Err(error) if error.is_denied() => Ok(JsonSettings::new()),
            Err(error) => {
                Err(error.while_doing(format_args!("read the settings of stream `{stream}`")))
            }
        }
    }

    /// Refuses a stream that can lose unhandled events by a setting which the application has not asked for. Warns once of
    /// the other such settings.
    pub(crate) fn check(&self, stream: &str, settings: &JsonSettings) -> Result<(), BrokerError> {
        check_confirms(stream, settings)?;
        let spec = self.streams.iter().find(|spec| spec.name == stream);
        let lossy = losses(stream, settings);
        for LossySetting { field, text } in &lossy {
            let actual = settings.get(*field).unwrap_or(&Value::Null);
            if spec.is_none_or(|spec| !spec.asks_for(field, actual)) {
                let remedy = match *field {
                    "storage" => "NATS cannot change a stream's `storage`, so let its consumers finish, stop the services, and replace the stream".to_owned(),
                    _ => format!("Change the stream's `{field}`"),
                };
                return Err(BrokerError::configuration(format!(
                    "{text}. {remedy}. To accept the loss, give `JetStream::builder()` the stream's \
                     `StreamSpec`, with `.setting(\"{field}\", {actual}.into())`"
                )));
            }
        }
        if self.accepted.lock().insert(stream.to_owned()) {
            for warning in warnings(stream, settings) {
                tracing::warn!("{warning}");
            }
        }
        Ok(())
    }

    /// Reads and [checks](Self::check) a stream's settings, unless they were accepted before. A missing stream passes.
    pub(crate) async fn check_once(&self, stream: &str) -> Result<(), BrokerError> {
        if self.accepted.lock().contains(stream) {
            return Ok(());
        }
        match self.api.stream(stream).await {
            Ok(info) => self.check(stream, &info.config),
            Err(_) => Ok(()),
        }
    }
}
