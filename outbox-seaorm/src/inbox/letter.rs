//! Looks for the dead letter of a message, before a copy of that message reaches a handler.
//!
//! A dead message has no inbox row, which release 0.2 would take for a success. So each look-up also reads the letters of all
//! consumers that share the inbox.

use outbox_core::{
    broker::{DeadReason, StreamPosition},
    error::StoreError,
    store::{Identity, MessageKey, Recorded},
    wire::ANNOUNCEMENT,
};
use uuid::Uuid;

use super::read_beside::read_beside;
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Query, literal, padded, sql},
        header_facts::HeaderFact,
        id_pages::MAX_IDS,
        index_scan::unindexed,
        tenant,
    },
};

const LOOK_UP: &str = "look for the dead letter of a message";

/// A dead letter that waits for its replay, or a discarded one whose handler has run.
pub(crate) struct OpenLetter {
    pub(crate) consumer: String,
    pub(crate) reason: DeadReason,
    pub(crate) error: String,
    pub(crate) attempts: u32,
    pub(crate) origin: StreamPosition,
    pub(crate) blocking_seq: Option<i64>,
    id: Uuid,
    subject: String,
    fingerprint: Uuid,
    headers: String,
    /// A provider can still know the message's idempotency key, so the letter keeps its id from other tenants.
    is_discarded: bool,
}

impl OpenLetter {
    /// Returns `Dead` if this is the letter of `message`, and `OtherTenant` if another tenant's message has used its id.
    pub(crate) fn compare(&self, message: &MessageKey) -> Option<Recorded> {
        // A message that follows a cancellation is not the one that has died before it.
        let is_earlier = message
            .after_cancellation()
            .is_some_and(|cancellation| !self.headers.contains(&cancellation.to_string()));
        match message.compare(self.fingerprint) {
            _ if self.id != message.id() || is_earlier => None,
            Identity::OtherSource => None,
            // A letter that was refused for its id has never run under it.
            _ if tenant::differs_in(&self.headers, message.tenant()) => {
                (!self.reason.shares_id()).then_some(Recorded::OtherTenant)
            }
            _ if self.is_discarded => None,
            Identity::OtherContent if self.fingerprint != message.of_own_tenant().fingerprint() => {
                None
            }
            Identity::Same | Identity::OtherContent => Some(Recorded::Dead),
        }
    }

    /// Returns whether the letter says something about its message, and not only about the build that has got it.
    pub(crate) const fn stops_copies(&self) -> bool {
        !self.reason.is_missing_handler() && !self.reason.awaits_build()
    }
}

/// Returns the condition for the letters that can concern the messages of `inbox`. It has no parameters.
fn is_open_in(store: &SeaOrm, inbox: &str) -> Fragment {
    let backend = store.dialect().backend();
    let recorded = store.last_subjects();
    let sharing = recorded
        .0
        .iter()
        .filter(|entry| entry.inbox == inbox)
        .map(|entry| &*entry.consumer);
    let names = std::collections::BTreeSet::from_iter(sharing.chain([inbox]));
    let names = Fragment::join(
        names
            .into_iter()
            .map(|name| literal::text(backend, &store.service.qualify(name))),
        ", ",
    );
    unindexed(&sql!(
        "consumer IN ({names}) AND (state IN ('dead', 'replaying') OR state = 'discarded' AND attempts > 0)"
    ))
}

/// Returns the condition that a consumer of `inbox` has no letter with the id in the SQL `id`.
pub(super) fn is_absent(store: &SeaOrm, inbox: &str, id: &Fragment) -> Fragment {
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters.
    sql!(
        "(SELECT 1 FROM {store.tables().dead_letter} WHERE message_id BETWEEN {id} AND {id} AND {is_open_in(store, inbox)} \
         ORDER BY message_id LIMIT 1) IS NULL"
    )
}

/// Returns the letters that the consumers of `inbox` have with the ids of `messages`. `tx` is their handler's transaction, if that
/// should run the query.
pub(crate) async fn open_letters(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    inbox: &str,
    messages: &[MessageKey],
) -> Result<Vec<OpenLetter>, StoreError> {
    let ids = Vec::from_iter(
        messages
            .iter()
            .filter(|message| !message.is_replay())
            .map(MessageKey::id),
    );
    let stored = store.micros("stored_at");
    let mut letters = Vec::new();
    for page in ids.chunks(MAX_IDS) {
        let select = sql!(
            "SELECT consumer, message_id, subject, fingerprint, headers, state, reason, error, attempts, blocking_seq, origin_stream, \
             origin_seq, {stored} AS stored_micros FROM {store.tables().dead_letter} \
             WHERE message_id IN ({Fragment::list(padded(page))}) AND {is_open_in(store, inbox)} ORDER BY message_id"
        );
        let read = read_beside(store, tx, LOOK_UP, select, |row| {
            let consumer: String = row.get("consumer")?;
            Ok(OpenLetter {
                consumer: store
                    .service
                    .unqualify(&consumer)
                    .unwrap_or_default()
                    .to_owned(),
                reason: DeadReason::from_name(&row.get::<String>("reason")?)
                    .unwrap_or(DeadReason::Rejected),
                error: row.get("error")?,
                attempts: row.get("attempts")?,
                origin: row.origin()?,
                blocking_seq: row.get("blocking_seq")?,
                id: row.get("message_id")?,
                subject: row.get("subject")?,
                fingerprint: row.get("fingerprint")?,
                headers: row.get("headers")?,
                is_discarded: row.get::<String>("state")? == "discarded",
            })
        });
        letters.extend(read.await?);
    }
    let recorded = store.last_subjects();
    letters.retain(|letter| recorded.inbox(&letter.consumer, &letter.subject) == inbox);
    Ok(letters)
}

/// Returns what `letters` make of a message that the inbox lacks.
pub(crate) fn state(letters: &[OpenLetter], message: &MessageKey) -> Recorded {
    let stopping = letters
        .iter()
        .filter(|letter| letter.stops_copies() && !message.is_replay());
    let found = Vec::from_iter(stopping.filter_map(|letter| letter.compare(message)));
    [Recorded::Dead, Recorded::OtherTenant]
        .into_iter()
        .find(|state| found.contains(state))
        .unwrap_or(Recorded::New)
}

/// Returns whether the message has a letter that was announced, also a discarded one. The asker of such a request knows of
/// its failure.
pub(super) async fn is_announced(
    store: &SeaOrm,
    tx: Option<&dyn Query>,
    consumer: &str,
    message: MessageKey,
) -> Result<bool, StoreError> {
    // Only one handler of a service answers a request, so a letter in another consumer is from before a move.
    let of_service = store.service.owns("service");
    let is_answered = HeaderFact::IsAnswered.condition();
    let is_own = unindexed(&sql!(
        "{of_service} AND fingerprint IN (${message.fingerprint()}, ${message.of_own_tenant().fingerprint()})"
    ));
    // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters.
    let id = message.published_id();
    let select = sql!(
        "SELECT headers FROM {store.tables().dead_letter} WHERE message_id BETWEEN ${id} AND ${id} AND {is_own} \
         AND (consumer = ${store.service.qualify(consumer)} OR {is_answered}) ORDER BY message_id"
    );
    let headers = read_beside(store, tx, LOOK_UP, select, |row| {
        row.get::<String>("headers")
    })
    .await?;
    let mark = format!("{ANNOUNCEMENT}: ");
    Ok(headers
        .iter()
        .any(|headers| headers.contains(&mark) && !tenant::differs_in(headers, message.tenant())))
}
