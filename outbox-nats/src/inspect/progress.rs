//! Reports the progress of a service's consumers.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerError, ConsumerProgress, DurableActivity, ReadPosition, Resume, StreamWindow},
    subject::{covers, union},
};
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{
    api::{Api, ConsumerInfo, JsonSettings, ListedConsumer},
    dlq::Dlq,
    durable::{
        position::{DurablePositions, ack_floor, first_unsettled},
        recorded::rewind_of,
        settings::subscribed,
        twin::has_had_twin,
    },
    scope::NatsScope,
    stream::{
        change::{created, micros},
        ensure::subjects,
        spec::max_age,
    },
};

/// Returns the progress of each consumer of the service that `scope` names, summed over its streams.
pub(crate) async fn progress(
    api: &Api,
    scope: &NatsScope,
    positions: &DurablePositions,
    dlq: &Dlq,
) -> Result<Vec<ConsumerProgress>, BrokerError> {
    let streams = scope
        .streams(api)
        .await
        .map_err(|error| error.while_doing("list the streams"))?;
    let mut all: Vec<ConsumerProgress> = Vec::new();
    for stream in streams.into_iter().filter(|stream| *stream != dlq.stream) {
        let durables = match api.consumers(&stream, &scope.durable("")).await {
            Ok(durables) => durables,
            Err(error) if error.is_missing() => continue,
            Err(error) => {
                return Err(
                    error.while_doing(format_args!("list the consumers of stream `{stream}`"))
                );
            }
        };
        for ListedConsumer { name, info } in durables {
            let Some(consumer) = scope.consumer(&name, &info.config) else {
                continue;
            };
            let progress = of_durable(api, scope, positions, &stream, consumer, &info).await?;
            if let Some(first) = all.iter_mut().find(|other| other.name == consumer) {
                *first = merge(std::mem::take(first), progress);
                continue;
            }
            all.push(progress);
        }
    }
    all.sort_by(|a, b| (&a.stream, &a.name).cmp(&(&b.stream, &b.name)));
    Ok(all)
}

/// Adds up the progress that a consumer has in two streams.
pub(crate) fn merge(one: ConsumerProgress, other: ConsumerProgress) -> ConsumerProgress {
    let subjects = one.subjects.iter().chain(&other.subjects);
    let mut progress = ConsumerProgress::default();
    progress.stream = format!("{}, {}", one.stream, other.stream);
    progress.subjects = union(subjects.map(String::as_str));
    progress.pending = one.pending + other.pending;
    progress.ack_pending = one.ack_pending + other.ack_pending;
    progress.redelivered = one.redelivered + other.redelivered;
    progress.oldest = one.oldest.max(other.oldest);
    progress.read = match (one.read, other.read) {
        (Some(true), _) | (_, Some(true)) => Some(true),
        (one, other) => one.and(other),
    };
    progress.is_transformed = one.is_transformed || other.is_transformed;
    progress.windows = [one.windows, other.windows].concat();
    progress.positions = [one.positions, other.positions].concat();
    progress.name = one.name;
    progress
}

/// Returns the progress of one durable. This function needs no other NATS permissions than those for running the
/// consumer.
pub(crate) async fn of_durable(
    api: &Api,
    scope: &NatsScope,
    positions: &DurablePositions,
    stream: &str,
    consumer: &str,
    info: &ConsumerInfo,
) -> Result<ConsumerProgress, BrokerError> {
    let first = first_unsettled(api, positions, stream, &scope.durable(consumer), info).await?;
    let oldest = first.map(|message| message.age);
    let mut is_transformed = false;
    let mut first_kept = None;
    let filters = subscribed(&info.config);
    let name = stream;
    let window = match api.stream(stream).await {
        Ok(stream) => {
            let per_subject = stream
                .config
                .get("max_msgs_per_subject")
                .and_then(Value::as_u64);
            first_kept = (stream.state.first_seq > 1).then(|| match stream.state.messages {
                0 => micros(&stream.ts),
                _ => micros(&stream.state.first_ts),
            });
            is_transformed = has(&stream.config, "subject_transform");
            Some(StreamWindow {
                messages: stream.state.messages,
                max_per_subject: per_subject.filter(|limit| *limit > 0),
                is_unfiltered: is_unfiltered(&stream.config, &filters),
                delivered_sequence: info.delivered.stream_seq,
                oldest_sequence: first.map(|message| message.sequence),
                stream: name.to_owned(),
                created: created(&stream),
                last_stored: micros(&stream.state.last_ts),
                generation: format!("{} {}", info.created, filters.join(" ")),
                max_age: max_age(&stream.config),
                oldest,
                deletes_handled: stream
                    .config
                    .get("retention")
                    .is_some_and(|retention| retention != "limits"),
                first_sequence: stream.state.first_seq,
                last_sequence: stream.state.last_seq,
                deliveries: info.delivered.consumer_seq,
                pending: info.num_pending,
                ack_pending: info.num_ack_pending,
            })
        }
        Err(error) if error.is_denied() || error.is_missing() => None,
        Err(error) => return Err(error.while_doing(format_args!("look up stream `{stream}`"))),
    };
    let mut progress = ConsumerProgress::default();
    progress.read = is_read(info);
    progress.subjects = filters
        .iter()
        .map(|filter| scope.namespace.plain(filter))
        .collect();
    progress.name = consumer.to_owned();
    progress.stream = stream.to_owned();
    progress.pending = info.num_pending;
    progress.ack_pending = info.num_ack_pending;
    progress.redelivered = info.num_redelivered;
    progress.oldest = oldest;
    progress.is_transformed = is_transformed;
    if let Some(window) = window {
        let mut position = position(&window, info);
        position.activity.first_kept = first_kept;
        progress.positions.push(position);
        progress.windows.push(window);
    }
    Ok(progress)
}

fn position(window: &StreamWindow, info: &ConsumerInfo) -> ReadPosition {
    // Without deliveries, the sequence is the durable's start. Server 2.10 reports no such floor while messages run.
    let before_start = info
        .config
        .get("opt_start_seq")
        .and_then(Value::as_u64)
        .unwrap_or_default()
        .saturating_sub(1);
    let started_later = info
        .config
        .get("deliver_policy")
        .is_some_and(|policy| policy == "new" || policy == "by_start_time");
    let settled = ack_floor(info).max(before_start);
    ReadPosition {
        window: window.clone(),
        observed_at: micros(&info.ts),
        resume: if settled == 0 && started_later && window.deliveries > 0 {
            Resume::Origin
        } else {
            Resume::After(settled)
        },
        settings: Value::Object(info.config.clone()).to_string(),
        doubted_until: None,
        activity: DurableActivity {
            created_at: micros(&info.created),
            rewind: rewind_of(&info.config),
            has_false_acknowledgements: has_had_twin(&info.config),
            first_kept: None,
        },
    }
}

/// Returns whether the filters match each message that a stream with these settings stores.
fn is_unfiltered(stream: &JsonSettings, filters: &[String]) -> bool {
    let is_matched = |subject: &String| filters.iter().any(|filter| covers(filter, subject));
    let has_other_subjects = ["mirror", "sources", "subject_transform"]
        .iter()
        .any(|field| has(stream, field));
    !has_other_subjects && subjects(stream).iter().all(is_matched)
}

fn has(settings: &JsonSettings, name: &str) -> bool {
    settings.get(name).is_some_and(|value| !value.is_null())
}

/// Returns whether some process reads a durable, or `None` if that is unknown.
///
/// An open pull request proves a reader. But a process whose handlers are all busy has no open request. So
/// unacknowledged messages or recent activity make the answer unknown.
fn is_read(info: &ConsumerInfo) -> Option<bool> {
    const RECENTLY: Duration = Duration::from_secs(50);
    if info.num_waiting > 0 {
        return Some(true);
    }
    let time = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    let active = time(&info.delivered.last_active).max(time(&info.ack_floor.last_active));
    let recently = active
        .zip(time(&info.ts))
        .is_some_and(|(active, now)| now - active < RECENTLY);
    (info.num_ack_pending == 0 && !recently).then_some(false)
}
