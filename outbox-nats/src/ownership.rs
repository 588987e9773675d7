//! Implements two commands of operators: taking over a service from another installation, and removing a consumer. An
//! installation is one set of outbox's tables, so a takeover is needed when a service gets a new database.

use outbox_core::broker::{BrokerError, BrokerErrorKind};

use crate::{
    api::{Api, ConsumerAction, ConsumerInfo, JsonSettings, ListedConsumer},
    dlq::Dlq,
    durable::{position::DurablePositions, settings::mark},
    scope::{MissingOwner, NatsScope, Ownership, installation_of},
};

/// A durable of the service that another installation owns, or that has no owner.
struct Candidate {
    stream: String,
    name: String,
    consumer: String,
    info: ConsumerInfo,
}

/// Records the installation of `scope` as the owner of the service's durables and of its dead-letter stream. Returns
/// the names of the durables and of the stream whose owner has changed.
pub(crate) async fn take_over(
    api: &Api,
    scope: &NatsScope,
    dlq: &Dlq,
) -> Result<Vec<String>, BrokerError> {
    let dlq_settings = dlq.settings().await?;
    if let Some(settings) = &dlq_settings
        && scope.ownership(settings, None) == Ownership::OtherName
    {
        // The stream belongs to another service or namespace, so this call always fails. It is made for its error,
        // which names both owners.
        dlq.check(settings, MissingOwner::Accept)?;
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
        api.put_consumer(&stream, &name, &settings, ConsumerAction::Update)
            .await
            .map_err(|error| {
                error.while_doing(format_args!(
                    "take over consumer `{name}` of stream `{stream}`"
                ))
            })?;
        taken.push(name);
    }
    if let Some(settings) = dlq_settings
        && matches!(
            scope.ownership(&settings, None),
            Ownership::Unrecorded | Ownership::OtherInstallation
        )
    {
        dlq.stamp(settings).await?;
        taken.push(dlq.stream.clone());
    }
    Ok(taken)
}

/// Lists the service's durables whose owner a takeover would change.
async fn candidates(
    api: &Api,
    scope: &NatsScope,
    dlq: &Dlq,
) -> Result<Vec<Candidate>, BrokerError> {
    let streams = streams(api, scope).await?;
    let prefix = scope.durable("");
    // Names are ambiguous: an unowned durable `shop_eu_mails` could belong to service `shop` or `shop_eu`. A takeover
    // for `shop` skips that durable if a dead-letter stream of `shop_eu` shows that this service exists.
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
        let durables = api.consumers(stream, &prefix).await.map_err(|error| {
            error.while_doing(format_args!("list the consumers of stream `{stream}`"))
        })?;
        for ListedConsumer { name, info } in durables {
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
    scope: &NatsScope,
    positions: &DurablePositions,
    consumer: &str,
) -> Result<bool, BrokerError> {
    let name = scope.durable(consumer);
    let describe = |stream: &str| format!("consumer `{name}` of stream `{stream}`");
    // All owners are checked before the first deletion, so that no durable is deleted if one of them has a wrong owner.
    let mut own = Vec::new();
    for stream in streams(api, scope).await? {
        let what = describe(&stream);
        match api.consumer(&stream, &name).await {
            // The durable belongs to another service or consumer, so this consumer has none here.
            Ok(info) if scope.ownership(&info.config, Some(consumer)) == Ownership::OtherName => {}
            Ok(info) => {
                scope.check(&what, &info.config, Some(consumer), MissingOwner::Refuse)?;
                own.push(stream);
            }
            Err(error) if error.is_missing() => {}
            Err(error) => return Err(error.while_doing(format_args!("look for {what}"))),
        }
    }
    for stream in &own {
        let deleted = api.delete_consumer(stream, &name).await;
        deleted.map_err(|error| error.while_doing(format_args!("delete {}", describe(stream))))?;
        positions.forget(stream, &name);
    }
    Ok(!own.is_empty())
}

async fn streams(api: &Api, scope: &NatsScope) -> Result<Vec<String>, BrokerError> {
    let streams = scope.streams(api).await;
    streams.map_err(|error| error.while_doing("list the streams"))
}
