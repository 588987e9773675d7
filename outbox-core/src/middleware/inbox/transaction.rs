//! The default mode: one transaction around one call of the handler.
//!
//! The inbox rows are inserted first. If a copy of a message is being handled elsewhere, the INSERT waits for it.

use super::session::{Session, roll_back, with_second_key};
use crate::{
    error::BoxError,
    middleware::{Delivery, DeliveryError, DeliveryOutcome, TransactionService},
    store::{InboxStore, Recorded},
};

pub(super) async fn handle<S: InboxStore>(
    session: Session<S>,
    mut delivery: Delivery,
    mut inner: TransactionService,
) -> Result<DeliveryOutcome, BoxError> {
    let (store, writer, keys) = (session.store(), session.writer(), delivery.keys());
    let begun = session.begin(store.begin_recorded(writer, &keys)).await;
    let (tx, mut recorded) = begun.map_err(DeliveryError::from)?;
    if recorded.contains(&Recorded::ReusedId) {
        delivery = with_second_key(&delivery)?;
        let again = store.record(tx.get(), writer, &delivery.keys()).await;
        recorded = again.map_err(DeliveryError::from)?;
    }
    match delivery.only_new(&recorded)? {
        Some(new) => {
            let tx = session.call_in(&mut inner, new, tx).await?;
            session.fetch_next();
            session.commit(tx).await?;
        }
        None => roll_back(tx).await,
    }
    Ok(DeliveryOutcome::of(&recorded))
}
