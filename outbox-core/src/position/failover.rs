//! This module reports a failover to a consumer whose broker has deleted the acknowledged messages, so that nothing can be compared.

use crate::{
    broker::{Broker, PublishingBroker},
    error::StoreError,
    store::{DatabaseServer, Loss, RuntimeStore},
};

/// Records the database's server in the `row` of a consumer without positions.
pub(super) async fn watch_server(
    store: &impl RuntimeStore,
    broker: &Broker,
    consumer: &str,
    row: Option<&Loss>,
    server: &DatabaseServer,
) -> Result<(), StoreError> {
    let earlier = row.and_then(|row| row.server.as_ref());
    if earlier.is_some_and(|earlier| earlier.identity == server.identity) {
        return Ok(());
    }
    if earlier.is_some() {
        report(store, broker, consumer).await?;
    }
    let new = Loss {
        consumer: consumer.to_owned(),
        server: Some(server.clone()),
        ..row.cloned().unwrap_or_default()
    };
    store.save_position(row, &new, server, None).await.map(drop)
}

/// Records a loss, because another server has the database now.
pub(super) async fn report(
    store: &impl RuntimeStore,
    broker: &Broker,
    consumer: &str,
) -> Result<(), StoreError> {
    let Some(row) = store.loss(consumer).await? else {
        return Ok(());
    };
    let reason = format!(
        "the database has failed over or was restored, and {} has deleted the acknowledged messages. If the database \
         lacks its last commits, their messages are lost",
        broker.describe().kind
    );
    let loss = Loss {
        reason: Some(reason),
        count: 0,
        ..row
    };
    store
        .save_checkpoint(Some(&loss.checkpoint), &loss)
        .await
        .map(drop)
}
