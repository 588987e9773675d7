//! In the inbox's default mode, one transaction surrounds one call of the handler.
//!
//! The inbox rows are inserted first. If another transaction is handling a copy of a message, the INSERT waits until
//! that transaction ends.

use std::sync::Arc;

use super::session::{InboxSession, InboxTransaction, roll_back, with_second_key};
use crate::{
    error::BoxError,
    middleware::{Delivery, DeliveryError, DeliveryOutcome, TransactionService},
    store::InboxStore,
};

pub(super) async fn handle<S: InboxStore>(
    session: InboxSession<S>,
    mut delivery: Delivery,
    mut inner: TransactionService,
) -> Result<DeliveryOutcome, BoxError> {
    let store = session.store();
    let writer = session.writer();
    let keys = delivery.keys();
    let begun = session.begin(store.begin_recorded(writer, &keys)).await;
    let InboxTransaction { tx, mut recorded } = begun.map_err(DeliveryError::from)?;
    if recorded.iter().any(|recorded| recorded.is_taken()) {
        delivery = with_second_key(&delivery, &recorded)?;
        let again = store.record(tx.get(), writer, &delivery.keys()).await;
        recorded = again.map_err(DeliveryError::from)?;
    }
    match delivery.only_new(&recorded)? {
        Some(new) => {
            let called = Arc::clone(&new.messages);
            let tx = session.call_in(&mut inner, new, tx).await?;
            session.call_state.release_fetch_permit();
            session.commit(tx, &called).await?;
        }
        None => roll_back(tx).await,
    }
    Ok(DeliveryOutcome::of(&recorded))
}
