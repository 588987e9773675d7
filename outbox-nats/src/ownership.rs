//! Operators' changes to what a service owns: a takeover, and the removal of a consumer.

use outbox_core::broker::{BrokerError, BrokerErrorKind};

use crate::{
    api::{Api, ConsumerInfo, JsonSettings},
    dlq::Dlq,
    durable::{position::DurablePositions, settings::mark},
    scope::{Ownership, ServiceScope, installation_of},
};

/// A durable of the service that another installation owns, or that has no owner.
struct Candidate {
    stream: String,
    name: String,
    consumer: String,
    info: ConsumerInfo,
}

/// Records the scope's owner in the service's durables and dead-letter stream. Returns the names of those that changed.
pub(crate) async fn take_over(
    api: &Api,
    scope: &ServiceScope,
    dlq: &Dlq,
) -> Result<Vec<String>, BrokerError> {
    let queue = dlq.settings().await?;
    let queue = queue.map(|settings| (scope.ownership(&settings, None), settings));
    if let Some((Ownership::OtherName, settings)) = &queue {
        dlq.check(settings, false)?;
    }
    let candidates = candidates(api, scope, dlq).await?;
    let in_use = candidates.iter().find(|Candidate { consumer, info, .. }| {
        info.num_waiting > 0
            && scope.ownership(&info.config, Some(consumer)) == Ownership::OtherInstallation
    });
    if let Some(Candidate {
        stream, name, info, ..
    }) = in_use
    {
        let message = format!(
            "a process of {} still reads consumer `{name}` of stream `{stream}`; stop it before the takeover. A second \
             database, such as a tenant or staging, needs `JetStream::builder().namespace(..)` instead",
            installation_of(&info.config)
        );
        return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
    }
    let mut taken = Vec::new();
    for Candidate {
        stream,
        name,
        consumer,
        info,
    } in candidates
    {
        let mut settings = info.config;
        mark(&mut settings);
        scope.stamp(&mut settings, Some(&consumer));
        let updated = api.put_consumer(&stream, &name, &settings, "update").await;
        updated.map_err(|error| {
            error.while_doing(format_args!(
                "take over consumer `{name}` of stream `{stream}`"
            ))
        })?;
        taken.push(name);
    }
    if let Some((Ownership::Unrecorded | Ownership::OtherInstallation, settings)) = queue {
        dlq.stamp(settings).await?;
        taken.push(dlq.stream.clone());
    }
    Ok(taken)
}

async fn candidates(
    api: &Api,
    scope: &ServiceScope,
    dlq: &Dlq,
) -> Result<Vec<Candidate>, BrokerError> {
    let streams = streams(api, scope).await?;
    let prefix = scope.durable("");
    // A durable `shop_eu_mails` without an owner is not for service `shop` if service `shop_eu` has a dead-letter stream.
    let is_of_other_service = |consumer: &str| {
        let longer = streams
            .iter()
            .filter_map(|stream| stream.strip_prefix(&dlq.stream)?.strip_prefix('_'));
        longer
            .map(|rest| format!("{rest}_"))
            .any(|rest| consumer.starts_with(&rest))
    };
    let mut candidates = Vec::new();
    for stream in &streams {
        let durables = api.consumers(stream).await;
        let durables = durables.map_err(|error| {
            error.while_doing(format_args!("list the consumers of stream `{stream}`"))
        })?;
        for (name, info) in durables {
            let Some(consumer) = name.strip_prefix(&prefix).map(str::to_owned) else {
                continue;
            };
            let takes = match scope.ownership(&info.config, Some(&consumer)) {
                Ownership::OtherInstallation => true,
                Ownership::Unrecorded => {
                    is_pull_durable(&info.config) && !is_of_other_service(&consumer)
                }
                Ownership::Own | Ownership::OtherName => false,
            };
            if takes {
                let stream = stream.clone();
                candidates.push(Candidate {
                    stream,
                    name,
                    consumer,
                    info,
                });
            }
        }
    }
    Ok(candidates)
}

fn is_pull_durable(settings: &JsonSettings) -> bool {
    settings.contains_key("durable_name") && !settings.contains_key("deliver_subject")
}

/// Deletes a consumer's durables in all streams. Returns whether there was one.
pub(crate) async fn remove_consumer(
    api: &Api,
    scope: &ServiceScope,
    positions: &DurablePositions,
    consumer: &str,
) -> Result<bool, BrokerError> {
    let mut own = Vec::new();
    for stream in streams(api, scope).await? {
        let name = scope.durable(consumer);
        let what = format!("consumer `{name}` of stream `{stream}`");
        match api.consumer(&stream, &name).await {
            // The durable belongs to another service or consumer, so this consumer has none here.
            Ok(info) if scope.ownership(&info.config, Some(consumer)) == Ownership::OtherName => {}
            Ok(info) => {
                scope.check(&what, &info.config, Some(consumer), true)?;
                own.push((stream, name, what));
            }
            Err(error) if error.is_missing() => {}
            Err(error) => return Err(error.while_doing(format_args!("look for {what}"))),
        }
    }
    for (stream, name, what) in &own {
        let deleted = api.delete_consumer(stream, name).await;
        deleted.map_err(|error| error.while_doing(format_args!("delete {what}")))?;
        positions.forget(stream, name);
    }
    Ok(!own.is_empty())
}

async fn streams(api: &Api, scope: &ServiceScope) -> Result<Vec<String>, BrokerError> {
    let streams = scope.streams(api).await;
    streams.map_err(|error| error.while_doing("list the streams"))
}
