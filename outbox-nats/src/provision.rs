//! Puts the configured streams in place.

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
    inspect::warnings::warn_of_losses,
    stream::spec::StreamSpec,
    text::chain,
    topology::Topology,
};

/// At most so often is a missing stream created again.
const PAUSE: Duration = Duration::from_secs(2);

/// The streams that the application configured, and what may be done about them.
#[derive(Debug)]
pub(crate) struct Provision {
    pub(crate) api: Api,
    pub(crate) streams: Vec<StreamSpec>,
    pub(crate) topology: Topology,
    /// The streams have been put in place once.
    done: AtomicBool,
    /// A missing stream is being created.
    busy: AtomicBool,
    /// The streams whose dangers have been told.
    warned: Mutex<BTreeSet<String>>,
}

impl Provision {
    pub(crate) fn new(api: Api, streams: Vec<StreamSpec>, topology: Topology) -> Self {
        Self {
            api,
            streams,
            topology,
            done: AtomicBool::new(false),
            busy: AtomicBool::new(false),
            warned: Mutex::default(),
        }
    }

    /// Creates, compares or changes all configured streams, unless that has been done.
    pub(crate) async fn ensure_once(&self) -> Result<(), BrokerError> {
        if self.done.load(Ordering::Acquire) {
            return Ok(());
        }
        for stream in &self.streams {
            stream.ensure(&self.api, self.topology).await?;
        }
        self.done.store(true, Ordering::Release);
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

    /// A publish found no stream: if it is one of ours, it is created again, in the background.
    pub(crate) fn stream_is_missing(self: &Arc<Self>, subject: &str) {
        if self.topology == Topology::Verify
            || !self
                .streams
                .iter()
                .any(|stream| !stream.copies() && stream.carries(subject))
            || self.busy.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let provision = self.clone();
        tokio::spawn(async move {
            if let Err(error) = provision.create_missing().await {
                tracing::warn!("{}", chain(&error));
            }
            tokio::time::sleep(PAUSE).await;
            provision.busy.store(false, Ordering::Release);
        });
    }

    /// Whether the application has configured this stream as a copy of others.
    pub(crate) fn copies(&self, stream: &str) -> bool {
        self.streams
            .iter()
            .any(|spec| spec.name == stream && spec.copies())
    }

    /// Warns, once per stream, of settings with which it can lose events that were not handled. Returns its settings;
    /// none without the permission to read them.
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
        let mut warned = self.warned.lock();
        let news = warned.insert(stream.to_owned());
        drop(warned);
        warn_of_losses(stream, &settings, news)?;
        Ok(settings)
    }
}
