//! Creates the streams that the application has configured, at the start and whenever one is found missing.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox_core::broker::BrokerError;
use parking_lot::Mutex;

use crate::{
    api::{Api, JsonSettings},
    inspect::warnings::{check_confirms, warn_of_losses},
    stream::spec::StreamSpec,
    text::chain,
    topology::Topology,
};

/// The shortest time between two attempts to create a missing stream in the background.
const RECREATE_INTERVAL: Duration = Duration::from_secs(2);

/// The streams that the application has configured, and the topology that says whether outbox may change them.
#[derive(Debug)]
pub(crate) struct Provision {
    pub(crate) api: Api,
    pub(crate) streams: Vec<StreamSpec>,
    pub(crate) topology: Topology,
    /// [`ensure_once`](Self::ensure_once) has succeeded.
    is_ensured: AtomicBool,
    /// A background task is creating the missing streams, or has just done so.
    is_recreating: AtomicBool,
    /// The streams that were already checked for risky settings, so that each warning is logged only once.
    warned: Mutex<BTreeSet<String>>,
}

impl Provision {
    pub(crate) fn new(api: Api, streams: Vec<StreamSpec>, topology: Topology) -> Self {
        Self {
            api,
            streams,
            topology,
            is_ensured: AtomicBool::new(false),
            is_recreating: AtomicBool::new(false),
            warned: Mutex::default(),
        }
    }

    /// Creates the configured streams that are missing, and compares the others with their configuration. The topology
    /// decides what happens with a difference. After one success, further calls do nothing.
    pub(crate) async fn ensure_once(&self) -> Result<(), BrokerError> {
        if self.is_ensured.load(Ordering::Acquire) {
            return Ok(());
        }
        for stream in &self.streams {
            stream.ensure(&self.api, self.topology).await?;
        }
        self.is_ensured.store(true, Ordering::Release);
        Ok(())
    }

    /// Creates those configured streams that do not exist.
    pub(crate) async fn create_missing(&self) -> Result<(), BrokerError> {
        if self.topology != Topology::Verify {
            for stream in &self.streams {
                stream.create_if_missing(&self.api).await?;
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

    /// Reads a stream's settings, and warns once of those that can lose unhandled events. The result is empty without
    /// the permission to read the settings.
    pub(crate) async fn inspect(&self, stream: &str) -> Result<JsonSettings, BrokerError> {
        let settings = match self.api.stream(stream).await {
            Ok(info) => info.config,
            Err(error) if error.is_denied() => return Ok(JsonSettings::new()),
            Err(error) => {
                return Err(
                    error.while_doing(format_args!("read the settings of stream `{stream}`"))
                );
            }
        };
        let is_first_inspection = self.warned.lock().insert(stream.to_owned());
        check_confirms(stream, &settings)?;
        if is_first_inspection {
            warn_of_losses(stream, &settings);
        }
        Ok(settings)
    }
}
