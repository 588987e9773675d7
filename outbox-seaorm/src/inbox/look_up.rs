//! Reads whether messages are new, handled, dead or to be cancelled, without a transaction.

use std::collections::HashMap;

use outbox_core::{
    error::StoreError,
    store::{MessageKey, Recorded},
};
use uuid::Uuid;

use super::{
    letter,
    record::{ExistingInboxRow, existing_rows, with_mark},
};
use crate::{
    SeaOrm,
    db::dialect::{Fragment, padded, sql},
    outbox::cancellation,
};

pub(super) const LOOK_UP: &str = "look messages up in the inbox";

/// Returns the state of each of `messages`.
///
/// One statement reads the inbox and the marks. An operator's cancellation replaces a mark with an inbox row, and two
/// statements could miss both.
pub(super) async fn look_up(
    store: &SeaOrm,
    consumer: &str,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, StoreError> {
    if messages.is_empty() {
        return Ok(Vec::new());
    }
    // A replay writes the inbox row before it deletes the letter, so the letters are read first.
    let letters = letter::open_letters(store, None, consumer, messages).await?;
    let own_ids = Vec::from_iter(messages.iter().map(MessageKey::id));
    let inbox_ids = messages
        .iter()
        .flat_map(|message| [message.id(), message.id_in_source()]);
    let marks = cancellation::marks(store, consumer, &Fragment::list(padded(&own_ids)));
    let select = sql!(
        "SELECT 0 AS is_mark, {existing_rows(store, consumer, inbox_ids)} \
         UNION ALL SELECT 1, message_id, attempt_id, 0, 0, job_tenant FROM {marks}"
    );
    let mut rows: HashMap<Uuid, ExistingInboxRow> = HashMap::new();
    let mut marks_by_id: HashMap<Uuid, Vec<_>> = HashMap::new();
    let read = store.fetch(LOOK_UP, store.statement(select), |row| {
        let id = row.get("message_id")?;
        if row.get("is_mark")? {
            // The id of the cancellation is in the column of the fingerprint.
            let mark = (
                row.get::<Uuid>("fingerprint")?,
                row.get::<Option<Uuid>>("inbox_tenant")?,
            );
            marks_by_id.entry(id).or_default().push(mark);
        } else {
            rows.insert(id, ExistingInboxRow::read(row)?);
        }
        Ok(())
    });
    read.await?;

    // As in `record`, a message is looked up under its `id_in_source` if another source has used the message's own id.
    let decide = |message: &MessageKey| {
        let decide_under = |id| match rows.get(&id) {
            Some(row) if !row.yields_to(message) => row.compare(message),
            _ => Some(Recorded::New),
        };
        let recorded = decide_under(message.id())
            .or_else(|| decide_under(message.id_in_source()))
            .unwrap_or(Recorded::ReusedId);
        let mut marks = marks_by_id.get(&message.id()).into_iter().flatten();
        if marks.any(|(mark, tenant)| message.is_hit_by(*mark, *tenant)) {
            with_mark(recorded)
        } else if recorded == Recorded::New {
            letter::state(&letters, message)
        } else {
            recorded
        }
    };
    Ok(messages.iter().map(decide).collect())
}
