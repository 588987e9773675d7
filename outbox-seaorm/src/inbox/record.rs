//! Records messages in the inbox, and looks them up.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::Duration,
};

use futures_util::future::BoxFuture;
use outbox_core::{
    error::StoreError,
    failpoint::Failpoint,
    store::{Identity, InboxStore, InboxWriter, MessageKey, Recorded},
};
use sea_orm::{
    ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement,
};
use uuid::Uuid;

use super::handler_commit;
use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Column, Items, binds, literal},
        error::{failed, is_duplicate},
        guard,
        handler_transaction::ResetOnDrop,
        pools::SessionFilter,
        rows::read_all,
    },
};

pub(crate) const RECORD: &str = "record a message in the inbox";

impl SeaOrm {
    /// Whether a handler's statements commit after its transaction has ended. Our own MySQL connections have autocommit off.
    pub(super) fn has_autocommit(&self) -> bool {
        self.dialect().backend() != DbBackend::MySql || self.connections.shared()
    }

    /// The query for the fingerprints of those `ids` that the inbox has; `None` if there are no `ids`.
    pub(super) fn fingerprints(
        &self,
        consumer: &str,
        ids: impl IntoIterator<Item = Uuid>,
    ) -> Option<Statement> {
        let ids: Vec<Uuid> = ids.into_iter().collect();
        if ids.is_empty() {
            return None;
        }
        let sql = format!(
            "SELECT message_id, fingerprint, CASE WHEN discarded = 0 THEN unfinished ELSE 0 END AS unfinished FROM {} \
             WHERE consumer = ? AND message_id IN ({})",
            self.tables().inbox,
            binds(ids.len())
        );
        let ids = ids.into_iter().map(Into::into);
        Some(
            self.sql(
                &sql,
                std::iter::once(self.service.qualify(consumer).into())
                    .chain(ids)
                    .collect(),
            ),
        )
    }
}

/// An inbox row that exists.
#[derive(Clone, Copy)]
pub(super) struct Existing {
    fingerprint: Uuid,
    unfinished: bool,
}

impl Existing {
    /// Compares the row with a message that has its id. `None` if the row is of another source.
    pub(super) fn compare(self, message: &MessageKey) -> Option<Recorded> {
        match message.compare(self.fingerprint) {
            Identity::Same if self.unfinished => Some(Recorded::Unfinished),
            Identity::Same => Some(Recorded::Duplicate),
            Identity::OtherContent => Some(Recorded::ReusedId),
            Identity::OtherSource => None,
        }
    }
}

pub(super) fn by_id(rows: &[QueryResult]) -> Result<HashMap<Uuid, Existing>, DbErr> {
    let rows = read_all(rows, |row| {
        let existing = Existing {
            fingerprint: row.get("fingerprint")?,
            unfinished: row.get("unfinished")?,
        };
        Ok((row.get("message_id")?, existing))
    });
    Ok(rows?.into_iter().collect())
}

/// How long a transaction waits for an inbox row that another one has inserted. The other one can belong to a frozen process.
const ROW_WAIT: Duration = Duration::from_secs(1);

/// Runs statements that insert inbox rows, and cancels them after [`ROW_WAIT`]. The message is then delivered again.
async fn briefly<T>(store: &SeaOrm, writer: &InboxWriter, insert: impl Future<Output = T>) -> T {
    let watchdog = &store.connections.watchdog;
    match writer.session().map(SessionFilter) {
        Some(session) => watchdog.cancel_after(ROW_WAIT, &session, insert).await,
        None => insert.await,
    }
}

/// Begins an inbox transaction. The guard and the row of a single message take one round trip.
pub(crate) async fn begin(
    store: &SeaOrm,
    isolation: Option<IsolationLevel>,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<(DatabaseTransaction, Vec<Recorded>), StoreError> {
    let guard::BegunTransaction { tx, session } = store.begin_handling(isolation).await?;
    let tx = ResetOnDrop::new(store, tx);
    let guard = handler_commit::after_begin(store, writer);
    let recording: BoxFuture<'_, _> = if store.connections.shares_sessions() {
        Box::pin(record_in_shared_session(
            store,
            tx.get()?,
            guard,
            writer,
            messages,
        ))
    } else {
        writer.set_session(session.map(|session| session.0));
        Box::pin(record_first(store, tx.get()?, &guard, writer, messages))
    };
    let recorded = recording.await?;
    Ok((tx.into_inner()?, recorded))
}

/// Finds the transaction's session first, so that its wait for the inbox can be cancelled.
async fn record_in_shared_session(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    guard: String,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, StoreError> {
    let pools = &store.connections;
    let mut guard = pools.lock_timeout().unwrap_or_default() + &guard;
    let session = store
        .bounded(
            guard::BEGIN,
            SessionFilter::of_transaction(&pools.monitor, tx, &mut guard),
        )
        .await?;
    writer.set_session(session.map(|session| session.0));
    let mut abandoned = pools.watch_on_drop();
    let recorded = record_first(store, tx, &guard, writer, messages).await;
    abandoned.disarm();
    recorded
}

async fn record_first(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    guard: &str,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, StoreError> {
    let [message] = messages else {
        let guarded = tx.execute_unprepared(guard).await;
        guarded.map_err(|error| failed(guard::BEGIN, &error))?;
        return store.record(tx, writer, messages).await;
    };
    let recorded = record_guarded(store, tx, guard, writer, *message);
    let recorded = recorded.await.map_err(|error| {
        store.connections.replace_if_stale(&error);
        failed(RECORD, &error)
    })?;
    Failpoint::after(|| format!("{RECORD}: INSERT")).passed();
    Ok(vec![recorded])
}

/// The value of the column `unfinished` in a new row.
fn unfinished(store: &SeaOrm) -> u8 {
    u8::from(!handler_commit::is_prevented(store))
}

fn note_inserted(store: &SeaOrm, writer: &InboxWriter, id: Uuid) {
    if !handler_commit::is_prevented(store) {
        writer.add_unfinished(id);
    }
}

/// Inserts the rows of those messages that are new.
///
/// Most are, so the rows are inserted first, and only those that are there already are compared. A message
/// whose id another source has used is recorded under its [`id_in_source`](MessageKey::id_in_source).
pub(super) async fn record(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, DbErr> {
    let mut recorded = vec![None; messages.len()];
    for id in [MessageKey::id, MessageKey::id_in_source] {
        let open: Vec<_> = (messages.iter().copied().enumerate())
            .filter(|(index, _)| recorded[*index].is_none())
            .collect();
        // In ascending order, so that two transactions with several of the same ids wait for each other
        // instead of getting into a deadlock.
        let mut rows: Vec<_> = open
            .iter()
            .map(|(_, message)| (id(message), message.fingerprint()))
            .collect();
        rows.sort_by_key(|(id, _)| *id);
        rows.dedup_by_key(|(id, _)| *id);
        if rows.is_empty() {
            break;
        }
        let fresh = briefly(store, writer, insert(store, tx, writer, &rows)).await?;
        let old = rows.iter().zip(&fresh).filter(|(_, fresh)| !**fresh);
        let mut there = match store.fingerprints(writer.consumer(), old.map(|((id, _), _)| *id)) {
            Some(statement) => by_id(&tx.query_all_raw(statement).await?)?,
            None => HashMap::new(),
        };
        let mut fresh: HashMap<_, _> = rows.into_iter().zip(fresh).collect();
        let mut others = BTreeSet::new();
        for (index, message) in open {
            let row = (id(&message), message.fingerprint());
            // Removed when it is first found: a message that is listed twice is new only once.
            if fresh.remove(&row) == Some(true) {
                recorded[index] = Some(Recorded::New);
                note_inserted(store, writer, row.0);
                there.insert(
                    row.0,
                    Existing {
                        fingerprint: row.1,
                        unfinished: false,
                    },
                );
                continue;
            }
            // A row that was pruned since the INSERT was one of this message.
            recorded[index] = there
                .get(&row.0)
                .map_or(Some(Recorded::Duplicate), |row| row.compare(&message));
            if matches!(recorded[index], None | Some(Recorded::ReusedId)) {
                others.insert(row.0);
            }
        }
        keep(store, tx, writer.consumer(), &others).await?;
    }
    let unknown = Recorded::ReusedId;
    Ok(recorded
        .into_iter()
        .map(|recorded| recorded.unwrap_or(unknown))
        .collect())
}

/// Inserts rows of message id and fingerprint, and tells for each whether its id is new. The ids ascend, without
/// duplicates.
///
/// A concurrent transaction with the same id is waited for.
async fn insert(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    writer: &InboxWriter,
    rows: &[(Uuid, Uuid)],
) -> Result<Vec<bool>, DbErr> {
    let (ids, fingerprints): (Vec<Uuid>, Vec<Uuid>) = rows.iter().copied().unzip();
    let columns = [
        Column::new("message_id", Items::Ids(ids)),
        Column::new("fingerprint", Items::Ids(fingerprints)),
        Column::new(
            "consumer",
            Items::Texts(vec![store.service.qualify(writer.consumer()); rows.len()]),
        ),
        Column::constant("unfinished", unfinished(store).to_string()),
        Column::constant("processed_at", store.now()),
    ];
    let (dialect, inbox) = (store.dialect(), &store.tables().inbox);
    let mut statement = store
        .connections
        .tagged(dialect.insert(inbox, &columns, rows.len()));
    if dialect.backend() != DbBackend::MySql {
        statement
            .sql
            .push_str(" ON CONFLICT DO NOTHING RETURNING message_id");
        let inserted = tx.query_all_raw(statement).await?;
        let fresh: HashSet<Uuid> = read_all(&inserted, |row| row.get("message_id"))?
            .into_iter()
            .collect();
        return Ok(rows.iter().map(|(id, _)| fresh.contains(id)).collect());
    }
    // MySQL tells a duplicate by an error: `INSERT IGNORE` would hide other errors, and `ON DUPLICATE KEY UPDATE` counts a
    // duplicate as inserted. A failed INSERT leaves the transaction as it was, so all are tried together first.
    if is_new(tx.execute_raw(statement).await)? {
        return Ok(vec![true; rows.len()]);
    }
    let mut fresh = Vec::with_capacity(rows.len());
    if let [_] = rows {
        fresh.push(false);
    } else {
        for row in rows {
            fresh.extend(Box::pin(insert(store, tx, writer, &[*row])).await?);
        }
    }
    Ok(fresh)
}

fn is_new(inserted: Result<ExecResult, DbErr>) -> Result<bool, DbErr> {
    match inserted {
        Ok(done) => Ok(done.rows_affected() > 0),
        Err(error) if is_duplicate(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs the statements of `guard`, and records one message.
pub(crate) async fn record_guarded(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    guard: &str,
    writer: &InboxWriter,
    message: MessageKey,
) -> Result<Recorded, DbErr> {
    let inserting = insert_guarded(store, tx, guard, writer, row(&message));
    if briefly(store, writer, inserting).await? {
        note_inserted(store, writer, message.id());
        return Ok(Recorded::New);
    }
    let recorded = record(store, tx, writer, &[message]).await?;
    Ok(recorded.first().copied().unwrap_or(Recorded::Duplicate))
}

pub(super) fn row(message: &MessageKey) -> (Uuid, Uuid) {
    (message.id(), message.fingerprint())
}

/// Sets the guard of a transaction and inserts a row, in one round trip: statements without parameters can go together.
async fn insert_guarded(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    guard: &str,
    writer: &InboxWriter,
    (id, fingerprint): (Uuid, Uuid),
) -> Result<bool, DbErr> {
    let backend = store.dialect().backend();
    let conflict = match backend {
        DbBackend::Postgres => "ON CONFLICT DO NOTHING",
        DbBackend::MySql => "",
        // SQLite has no round trip to save.
        _ => {
            tx.execute_unprepared(guard).await?;
            return Ok(insert(store, tx, writer, &[(id, fingerprint)]).await? == [true]);
        }
    };
    let (inbox, now) = (&store.tables().inbox, store.now());
    // PostgreSQL shows the whole text as the running statement, and MySQL only the INSERT.
    let tag = store.connections.tag();
    let sql = format!(
        "{tag}{guard}; {tag}INSERT INTO {inbox} (message_id, fingerprint, consumer, unfinished, processed_at) \
         VALUES ({}, {}, {}, {}, {now}) {conflict}",
        literal::id(backend, id),
        literal::id(backend, fingerprint),
        literal::text(backend, &store.service.qualify(writer.consumer())),
        unfinished(store)
    );
    is_new(tx.execute_unprepared(&sql).await)
}

/// Lets rows live longer than those that are recorded now. A message with the id of another one is recorded under a
/// second id, because the first one is taken. Without the row that takes it, the next copy would be new.
async fn keep(
    store: &SeaOrm,
    tx: &DatabaseTransaction,
    consumer: &str,
    ids: &BTreeSet<Uuid>,
) -> Result<(), DbErr> {
    const LONGER: Duration = Duration::from_secs(1);
    if ids.is_empty() {
        return Ok(());
    }
    let sql = format!(
        "UPDATE {} SET processed_at = {} WHERE consumer = ? AND message_id IN ({})",
        store.tables().inbox,
        store.later(),
        binds(ids.len())
    );
    let mut values = vec![
        duration_micros(LONGER).into(),
        store.service.qualify(consumer).into(),
    ];
    values.extend(ids.iter().map(|id| (*id).into()));
    tx.execute_raw(store.sql(&sql, values)).await.map(drop)
}
