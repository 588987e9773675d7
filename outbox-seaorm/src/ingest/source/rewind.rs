//! Returns a source to the position that its queue has, before the source is opened.

use std::sync::Arc;

use outbox_core::{
    broker::{BrokerError, Rewound, SourceBroker, SourceSpec},
    internal::notices,
    periods::Periods,
};

use super::checks::consumer;
use crate::{
    SeaOrm, db::dialect::sql, ingest::time_limit::with_time_limit, process::position,
    queue::broker_error,
};

pub(super) async fn to_stored_position(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &mut SourceSpec,
) -> Result<(), BrokerError> {
    if !broker.can_rewind() {
        return Ok(());
    }
    let select =
        sql!("SELECT source_position FROM {store.tables().queue} WHERE name = ${spec.name}");
    let stored = store.fetch_one(
        "read the position of a queue",
        store.statement(select),
        |row| row.get("source_position"),
    );
    spec.position = stored.await.map_err(broker_error)?.flatten();

    let name = consumer(store, spec);
    let mut rewound = with_time_limit(
        broker,
        broker.rewind(spec, Some(Periods::current().longest_repeat)),
    )
    .await?;
    if rewound == Rewound::TooFar {
        if !position::confirm_repeat(store, name, None)
            .await
            .map_err(broker_error)?
        {
            return Err(BrokerError::unavailable(
                "the consumer is paused, because it would read over an hour of its work again",
            ));
        }
        rewound = with_time_limit(broker, broker.rewind(spec, None)).await?;
        position::end_repeat(store, name)
            .await
            .map_err(broker_error)?;
    }
    if let Rewound::Messages(count) = rewound {
        store.note(notices::read_again(name, count));
    }
    Ok(())
}
