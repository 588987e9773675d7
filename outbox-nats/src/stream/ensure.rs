//! Creates a configured stream, or compares an existing stream with its [`StreamSpec`].

use std::time::Duration;

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    subject::{covers, union},
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::spec::StreamSpec;
use crate::{
    api::{Api, ApiError, JsonSettings, code, metadata},
    topology::{
        Topology,
        diff::{self, Difference, differences},
    },
};

/// How often a start reads a stream that other processes change at the same time.
const ROUNDS: u32 = 10;
const ROUND_PAUSE: Duration = Duration::from_millis(10);

/// What [`StreamSpec::ensure`] has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ensured {
    Unchanged,
    /// This process or another one has created the stream.
    Created,
    /// With [`Topology::Ensure`], this process has added subjects.
    Changed,
}

impl StreamSpec {
    /// Creates the stream if it is missing, or compares the existing stream with this specification. `topology` decides
    /// whether the server may be changed.
    ///
    /// NATS has no conditional update, so another process can overwrite a change. The stream is therefore read again after each.
    pub(crate) async fn ensure(
        &self,
        api: &Api,
        topology: Topology,
    ) -> Result<Ensured, BrokerError> {
        let mut result = Ensured::Unchanged;
        for round in 0..ROUNDS {
            match self.ensure_round(api, topology).await? {
                Ensured::Unchanged => break,
                Ensured::Created => {}
                // The server can store a value in another form, so a repeated `Apply` might never end.
                Ensured::Changed if topology == Topology::Apply => break,
                Ensured::Changed => {
                    result = Ensured::Changed;
                    // The random pause keeps two processes from overwriting each other in step.
                    sleep(ROUND_PAUSE * fastrand::u32(1..=4 * (round + 1))).await;
                }
            }
        }
        Ok(result)
    }

    async fn ensure_round(&self, api: &Api, topology: Topology) -> Result<Ensured, BrokerError> {
        let name = &self.name;
        let actual = match api.stream(name).await {
            Ok(info) => info.config,
            Err(error) if error.is(code::STREAM_NOT_FOUND) => {
                return match topology {
                    Topology::Verify => Err(configuration(format!(
                        "stream `{name}` does not exist; create it with `outbox provision`, or let the application do so with `Topology::Ensure`"
                    ))),
                    Topology::Ensure | Topology::Apply => {
                        self.create(api).await.map(|()| Ensured::Created)
                    }
                };
            }
            Err(error) if error.is_denied() => {
                tracing::debug!("stream `{name}` is taken as it is: {error}");
                return Ok(Ensured::Unchanged);
            }
            Err(error) => {
                return Err(error.while_doing(format_args!("read the settings of stream `{name}`")));
            }
        };
        self.reconcile(api, topology, actual).await
    }

    async fn create(&self, api: &Api) -> Result<(), BrokerError> {
        let mut settings = self.for_creation();
        let mut created = api.create_stream(&self.name, settings.clone()).await;
        if let Err(error) = &created
            && code::NO_ROOM_FOR_REPLICAS
                .iter()
                .any(|code| error.is(*code))
            && !self.settings.contains_key("num_replicas")
        {
            if !error.is(code::REPLICAS_NOT_SUPPORTED) {
                tracing::warn!(
                    "stream `{}` gets one replica, because there is no room for three: {error}",
                    self.name
                );
            }
            settings.insert("num_replicas".to_owned(), json!(1));
            created = api.create_stream(&self.name, settings).await;
        }
        match created {
            Ok(()) => {
                tracing::info!(
                    "created stream `{}` for {}",
                    self.name,
                    self.subjects.join(", ")
                );
                Ok(())
            }
            // Another process has just created the stream.
            Err(error) if error.is(code::STREAM_NAME_IN_USE) => Ok(()),
            Err(error) if error.is(code::STREAM_OVERLAP) => {
                Err(self.overlap_error(api, &error).await)
            }
            Err(error) => Err(self.api_error("create", &error)),
        }
    }

    /// Returns the error for a failed request, with a hint at the setting to change if the server's text has none.
    fn api_error(&self, what: &str, error: &ApiError) -> BrokerError {
        let hint = if error.is(code::MAX_BYTES_REQUIRED) {
            " (this account requires a size for each stream: set `StreamSpec::max_bytes`, and \
             `JetStreamBuilder::dead_letter_max_bytes` for the stream of dead letters)"
        } else if error.is(code::INVALID_CONFIG) {
            let window = self
                .settings
                .get("duplicate_window")
                .and_then(Value::as_u64);
            match (self.age(), window) {
                (Some(age), Some(window)) if age.as_nanos() < u128::from(window) => {
                    " (`StreamSpec::duplicate_window` must not be longer than `StreamSpec::max_age`: lower it, or \
                     leave it out)"
                }
                _ => "",
            }
        } else {
            ""
        };
        error.while_doing(format_args!("{what} stream `{}`{hint}", self.name))
    }

    /// Returns an error that names the other streams that already carry this stream's subjects.
    async fn overlap_error(&self, api: &Api, error: &ApiError) -> BrokerError {
        let mut others = Vec::new();
        for subject in &self.subjects {
            for stream in api.streams_of(subject).await.unwrap_or_default() {
                let carried = api
                    .stream(&stream)
                    .await
                    .map(|info| subjects(&info.config))
                    .unwrap_or_default();
                let text = format!("stream `{stream}` already carries {}", carried.join(", "));
                if stream != self.name && !others.contains(&text) {
                    others.push(text);
                }
            }
        }
        configuration(format!(
            "could not create stream `{}` for {}: {}; use that stream, or choose subjects that do not overlap",
            self.name,
            self.subjects.join(", "),
            if others.is_empty() {
                "another stream carries some of its subjects".to_owned()
            } else {
                others.join("; ")
            },
        ))
        .with_source(error.clone())
    }

    /// Compares an existing stream with the code. The topology decides whether a difference is corrected, logged or an
    /// error.
    async fn reconcile(
        &self,
        api: &Api,
        topology: Topology,
        actual: JsonSettings,
    ) -> Result<Ensured, BrokerError> {
        let name = &self.name;
        if let Some(other) = self.namespace.other(&actual) {
            return Err(configuration(format!(
                "stream `{name}` belongs to namespace `{other}`; choose another name for the stream or the namespace"
            )));
        }
        let found = differences(&actual, &self.desired_settings(topology, &actual));
        if found.is_empty() {
            return Ok(Ensured::Unchanged);
        }
        let (apply, leave): (Vec<Difference>, Vec<Difference>) = match topology {
            Topology::Apply => (found, Vec::new()),
            Topology::Ensure => found
                .into_iter()
                .partition(|difference| difference.field == "subjects"),
            Topology::Verify => {
                return Err(configuration(format!(
                    "stream `{name}` differs: {}",
                    diff::list(&found)
                )));
            }
        };
        if !leave.is_empty() {
            tracing::warn!(
                "stream `{name}` differs and is left as it is: {} (`Topology::Apply` would change it)",
                diff::list(&leave)
            );
        }
        if apply.is_empty() {
            return Ok(Ensured::Unchanged);
        }
        tracing::warn!(
            "stream `{name}` differs and is changed: {}",
            diff::list(&apply)
        );
        let mut settings = actual.clone();
        settings.extend(
            apply
                .into_iter()
                .map(|difference| (difference.field, difference.desired)),
        );
        metadata::copy(&actual, &mut settings);
        api.update_stream(name, settings)
            .await
            .map_err(|error| self.api_error("change", &error))?;
        Ok(Ensured::Changed)
    }

    /// Returns whether the stream exists, and lacks one of this specification's subjects.
    pub(crate) async fn lacks_subjects(&self, api: &Api) -> bool {
        api.stream(&self.name).await.is_ok_and(|info| {
            let carried = subjects(&info.config);
            self.desired_subjects(Topology::Ensure, carried.clone()) != carried
        })
    }

    /// Returns the settings that an existing stream should have, given its `actual` settings.
    fn desired_settings(&self, topology: Topology, actual: &JsonSettings) -> JsonSettings {
        let mut desired = self.settings.clone();
        // The duplicate window must not exceed `max_age`. The server shortens its default window only when it creates a
        // stream. So for an existing stream, the window is shortened here.
        if let Some(age) = self.settings.get("max_age").and_then(Value::as_u64)
            && (1..duplicate_window(actual)).contains(&age)
        {
            desired.entry("duplicate_window").or_insert(json!(age));
        }
        if !self.copies() {
            let subjects = self.desired_subjects(topology, subjects(actual));
            desired.insert("subjects".to_owned(), json!(subjects));
        }
        desired
    }

    /// Returns the subjects that an existing stream should have. `carried` has the stream's current subjects, and only
    /// [`Topology::Apply`] removes one of them from the server.
    fn desired_subjects(&self, topology: Topology, carried: Vec<String>) -> Vec<String> {
        let is_carried = |subject: &String| carried.iter().any(|other| covers(other, subject));
        match topology {
            Topology::Ensure | Topology::Verify if self.subjects.iter().all(is_carried) => carried,
            Topology::Ensure => union(carried.iter().chain(&self.subjects).map(String::as_str)),
            Topology::Apply | Topology::Verify => self.subjects.clone(),
        }
    }
}

/// Returns how long the server remembers message ids, in nanoseconds.
fn duplicate_window(actual: &JsonSettings) -> u64 {
    let window = actual.get("duplicate_window").and_then(Value::as_u64);
    window.unwrap_or_default()
}

/// Returns the subjects in a stream's settings.
pub(crate) fn subjects(settings: &JsonSettings) -> Vec<String> {
    let listed = settings.get("subjects").and_then(Value::as_array);
    listed
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

fn configuration(message: String) -> BrokerError {
    BrokerError::new(BrokerErrorKind::Configuration, message)
}
