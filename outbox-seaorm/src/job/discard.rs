//! Cancels messages of one consumer for an operator, before the consumer reaches them.
//!
//! 1. Each message gets a mark. From then on no attempt starts, and a running one ends within seconds. In the same
//!    transaction, a message that has not started gets a discarded letter, from which it can be restored.
//! 2. If such a message still has no open attempt, it gets its inbox row, so its delivery has no effect.
//!
//! The consumer can be faster than the second step, and then writes the inbox row itself.
//!
//! The marks stay until a restore. A later message with the same id follows the mark, and takes over the inbox row.

use std::collections::{BTreeSet, HashMap, HashSet};

use outbox_core::{
    broker::DeadLetter,
    error::{StoreError, StoreErrorKind},
    store::MessageKey,
};
use sea_orm::Statement;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        error::{DatabaseError, cause},
        index_scan::unindexed,
        system_transaction::SystemTransaction,
        tables::Table,
    },
    dead_letter::{read, write},
    inbox::{discard, outcome::InboxOutcome},
    outbox::cancellation::{self, MARK},
};

const CANCEL: &str = "cancel messages";
/// How often a step is tried, while a consumer writes one of its rows first.
const ROUNDS: usize = 4;

/// An operator's cancellation in one consumer.
pub(crate) struct OperatorCancellation<'a> {
    pub(crate) store: &'a SeaOrm,
    pub(crate) consumer: &'a str,
    /// The inbox of the messages, which also has their marks.
    pub(crate) inbox: &'a str,
    /// The id of the action in the audit log.
    pub(crate) entry: i64,
    /// The only tenant whose messages the marks hit.
    pub(crate) tenant: Option<Uuid>,
}

impl OperatorCancellation<'_> {
    /// Cancels the messages `ids`. `letters` has those of them that were read from the backlog, in its order.
    pub(crate) async fn cancel(
        &self,
        ids: &[Uuid],
        letters: &[DeadLetter],
    ) -> Result<(), StoreError> {
        let with_key = |letter| Some((MessageKey::of(&read::envelope(letter)?), letter));
        let mut letters = Vec::from_iter(letters.iter().filter_map(with_key));
        let open_attempts = self
            .open_attempts(letters.iter().map(|(key, _)| *key).collect())
            .await?;
        letters.retain(|(key, _)| !has_started(&open_attempts, key));
        for round in 1..=ROUNDS {
            match self.mark(ids, &mut letters).await {
                Err(error) if is_conflict(&error) && round < ROUNDS => {}
                marked => {
                    marked?;
                    break;
                }
            }
        }
        let keys = Vec::from_iter(letters.iter().map(|(key, _)| *key));
        for _ in 0..ROUNDS {
            match self.record(keys.clone()).await {
                Err(error) if is_conflict(&error) => {}
                recorded => return recorded,
            }
        }
        // The marks remain, so the consumer cancels the messages.
        Ok(())
    }

    /// Takes back the marks and the letters of the messages `ids`, which have ended before their cancellation.
    pub(crate) async fn withdraw(&self, ids: &[Uuid]) -> Result<(), StoreError> {
        if ids.is_empty() {
            return Ok(());
        }
        let store = self.store;
        let is_own = unindexed(&sql!("state = 'discarded' AND entry = ${self.entry}"));
        let letters = sql!(
            "DELETE FROM {store.tables().dead_letter} WHERE {self.is_among(self.consumer, ids)} AND {is_own}"
        );
        self.commit(vec![
            cancellation::unmark(store, self.inbox, ids, self.tenant),
            store.statement(letters),
        ])
        .await
    }

    /// Writes the marks, and the letters. Removes from `letters` the messages that have ended, and the replays,
    /// which have a letter already.
    async fn mark(
        &self,
        ids: &[Uuid],
        letters: &mut Vec<(MessageKey, &DeadLetter)>,
    ) -> Result<(), StoreError> {
        let store = self.store;
        let mut statements = Vec::from_iter(store.announce_cancellation());
        // An earlier mark is not enough, because the message can have been published after it.
        let ids = Vec::from_iter(BTreeSet::from_iter(ids.iter().copied()));
        let mut rest = ids.as_slice();
        while !rest.is_empty() {
            let (chunk, later) = rest.split_at(store.dialect().insert_chunk_size(rest.len()));
            statements.push(cancellation::insert_all(
                store,
                self.inbox,
                chunk,
                MARK,
                self.tenant,
            ));
            rest = later;
        }
        for table in [&store.tables().inbox, &store.tables().dead_letter] {
            let taken = self
                .ids_in(table, letters.iter().map(|(key, _)| key.id()).collect())
                .await?;
            letters.retain(|(key, _)| !taken.contains(&key.id()));
        }
        statements.extend(write::insert_discarded(store, letters, self.entry));
        self.commit(statements).await
    }

    /// Writes the inbox rows of those of `messages` that have not started. A row waits for a handler that has the same row.
    async fn record(&self, mut messages: Vec<MessageKey>) -> Result<(), StoreError> {
        let store = self.store;
        // A handler without a transaction opens its attempt before it looks for a mark. So it is either found here, or stops.
        let open_attempts = self.open_attempts(messages.clone()).await?;
        let ended = self
            .ids_in(
                &store.tables().inbox,
                messages.iter().map(MessageKey::id).collect(),
            )
            .await?;
        messages.retain(|key| !has_started(&open_attempts, key) && !ended.contains(&key.id()));
        // The rows go in ascending order, as those of handlers do. That prevents deadlocks.
        messages.sort_by_key(MessageKey::id);
        let statements = discard::insert_all(store, self.inbox, &messages, InboxOutcome::Cancelled);
        self.commit(statements).await
    }

    async fn commit(&self, statements: Vec<Statement>) -> Result<(), StoreError> {
        if statements.is_empty() {
            return Ok(());
        }
        let tx = SystemTransaction::begin(self.store, CANCEL).await?;
        for statement in statements {
            tx.execute(statement).await?;
        }
        tx.commit().await
    }

    /// Returns the number of open attempts for each of `messages` that the attempt log has, by its id in that log.
    async fn open_attempts(
        &self,
        messages: Vec<MessageKey>,
    ) -> Result<HashMap<Uuid, u32>, StoreError> {
        if messages.is_empty() {
            return Ok(HashMap::new());
        }
        let store = self.store;
        let ids = Vec::from_iter(messages.iter().map(MessageKey::id_in_source));
        let select = sql!(
            "SELECT message_id, open_starts FROM {store.tables().attempt} WHERE {self.is_among(self.consumer, &ids)}"
        );
        let rows = store.fetch(CANCEL, store.statement(select), |row| {
            Ok((row.get("message_id")?, row.get("open_starts")?))
        });
        Ok(rows.await?.into_iter().collect())
    }

    /// Returns those of `ids` for which the consumer has a row in `table`.
    async fn ids_in(&self, table: &Table, ids: Vec<Uuid>) -> Result<HashSet<Uuid>, StoreError> {
        if ids.is_empty() {
            return Ok(HashSet::new());
        }
        let name = if *table == self.store.tables().inbox {
            self.inbox
        } else {
            self.consumer
        };
        let select = self.store.statement(sql!(
            "SELECT message_id FROM {table} WHERE {self.is_among(name, &ids)}"
        ));
        let found = self
            .store
            .fetch(CANCEL, select, |row| row.get("message_id"));
        Ok(found.await?.into_iter().collect())
    }

    fn is_among(&self, name: &str, ids: &[Uuid]) -> Fragment {
        let is_own = unindexed(&sql!("consumer = ${self.store.service.qualify(name)}"));
        sql!("message_id IN ({Fragment::list(padded(ids))}) AND {is_own}")
    }
}

fn has_started(open_attempts: &HashMap<Uuid, u32>, message: &MessageKey) -> bool {
    open_attempts
        .get(&message.id_in_source())
        .is_some_and(|open| *open > 0)
}

fn is_conflict(error: &StoreError) -> bool {
    error.kind() == StoreErrorKind::Busy || cause(error).is_some_and(DatabaseError::is_duplicate)
}
