//! Finds the dead letters whose saga has started again since their messages arrived.

use std::collections::HashMap;

use bytes::Bytes;
use outbox_core::{broker::StreamPosition, error::StoreError, internal::SagaAddress};
use uuid::Uuid;

use super::{journal::Journal, row::saga_id};
use crate::{
    SeaOrm,
    db::dialect::{Fragment, padded, sql},
};

/// The most journals that one query reads.
const PAGE: usize = 128;

/// Returns for each message of a saga, which is given by its position, whether it belongs to an earlier run.
pub(crate) async fn are_earlier(
    store: &SeaOrm,
    messages: &[(SagaAddress, StreamPosition)],
) -> Result<Vec<bool>, StoreError> {
    let mut are_earlier = Vec::new();
    for page in messages.chunks(PAGE) {
        let ids = Fragment::list(padded(page).map(|(saga, _)| saga_id(saga)));
        let select = sql!(
            "SELECT id, journal FROM {store.tables().saga} WHERE id IN ({ids}) AND journal IS NOT NULL"
        );
        let journals = store.fetch("read the runs of sagas", store.statement(select), |row| {
            let journal = serde_json::from_slice::<Journal>(&row.get::<Bytes>("journal")?);
            Ok((row.get::<Uuid>("id")?, journal.unwrap_or_default()))
        });
        let journals: HashMap<_, _> = journals.await?.into_iter().collect();
        are_earlier.extend(page.iter().map(|(saga, position)| {
            let journal = journals.get(&saga_id(saga));
            journal.is_some_and(|journal| journal.is_letter_of_earlier_run(position))
        }));
    }
    Ok(are_earlier)
}
