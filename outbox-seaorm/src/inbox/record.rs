//! Records messages in the inbox, inside the handler's transaction, and finds out which of them are new.
//!
//! A row's primary key is the consumer and the message id. The row also has a *fingerprint*, a hash of the message's
//! source, id and content. The fingerprint shows whether a later message with the same id is a copy.
//!
//! Two sources (publishers) can use the same id for different messages. The later message is then recorded under a
//! substitute id, [`id_in_source`](MessageKey::id_in_source), which is a hash of its source and its id.
//!
//! A message that was published after a cancellation of its id takes over the row of the cancelled or discarded message.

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
use sea_orm::{ConnectionTrait, DbErr, ExecResult, IsolationLevel, QueryResult, Statement};
use uuid::Uuid;

use super::{
    cancel::{self, RecordedTransaction},
    discard::can_yield,
    handler_commit, letter,
    outcome::InboxOutcome,
};
use crate::{
    AnyTransaction, SeaOrm,
    db::{
        combined_begin,
        dialect::{Column, Fragment, Items, literal, sql},
        driver::SqlLibrary,
        error::{cause, failed, is_duplicate},
        failover::server_changed,
        guard::{self, BegunTransaction},
        handler_transaction::ResetOnDrop,
        pools::SessionFilter,
        rows::{SqlRow, read_all},
        tenant,
    },
    outbox::cancellation,
};

pub(crate) const RECORD: &str = "record a message in the inbox";

/// How long a transaction waits for an inbox row that another transaction has inserted and not yet committed. The wait is
/// short, because the other transaction may belong to a frozen process.
const ROW_WAIT: Duration = Duration::from_secs(1);
/// The SQLSTATE with which an INSERT fails that has found a dead letter.
const NULL_VIOLATION: &str = "23502";

impl SeaOrm {
    /// Returns whether a handler's further statements would each commit separately if its transaction ended early. They
    /// would not on outbox's own connections to MySQL, where a handler's transaction begins by turning autocommit off.
    pub(super) fn has_autocommit(&self) -> bool {
        self.dialect().enable_autocommit().is_none() || self.connections.shared()
    }

    /// Returns the query for the inbox rows with these `ids`, or `None` if there are no ids. [`by_id`] reads its result.
    pub(super) fn existing_rows_query(
        &self,
        consumer: &str,
        ids: impl IntoIterator<Item = Uuid>,
    ) -> Option<Statement> {
        let ids: Vec<Uuid> = ids.into_iter().collect();
        if ids.is_empty() {
            return None;
        }
        Some(self.statement(sql!("SELECT {existing_rows(self, consumer, ids)}")))
    }
}

/// Returns the SQL after `SELECT` for the inbox rows with these `ids`.
pub(super) fn existing_rows(
    store: &SeaOrm,
    consumer: &str,
    ids: impl IntoIterator<Item = Uuid>,
) -> Fragment {
    sql!(
        "message_id, fingerprint, CASE WHEN discarded = {InboxOutcome::Handled} THEN unfinished ELSE 0 END AS unfinished, \
         CASE WHEN {can_yield()} THEN 1 ELSE 0 END AS can_yield, inbox_tenant \
         FROM {store.tables().inbox} \
         WHERE consumer = ${store.service.qualify(consumer)} AND message_id IN ({Fragment::list(ids)})"
    )
}

/// An inbox row that is to be inserted.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NewInboxRow {
    id: Uuid,
    fingerprint: Uuid,
    tenant: Option<Uuid>,
}

impl NewInboxRow {
    fn of(message: MessageKey) -> Self {
        Self {
            id: message.id(),
            fingerprint: message.fingerprint(),
            tenant: message.tenant(),
        }
    }
}

/// An inbox row that exists.
#[derive(Clone, Copy)]
pub(super) struct ExistingInboxRow {
    fingerprint: Uuid,
    /// Whether a handler's own COMMIT has saved the row before the handler finished. See [`handler_commit`].
    unfinished: bool,
    can_yield: bool,
    tenant: Option<Uuid>,
}

impl ExistingInboxRow {
    /// Reads the columns of [`existing_rows`].
    pub(super) fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        Ok(Self {
            fingerprint: row.get("fingerprint")?,
            unfinished: row.get("unfinished")?,
            can_yield: row.get("can_yield")?,
            tenant: row.get("inbox_tenant")?,
        })
    }

    /// Returns whether the row is that of a message without an effect, and `message` was published with its id after a
    /// cancellation, or by another tenant.
    pub(super) fn yields_to(self, message: &MessageKey) -> bool {
        let is_later =
            |recorded| recorded == Recorded::OtherTenant || message.after_cancellation().is_some();
        self.can_yield && self.compare(message).is_some_and(is_later)
    }

    /// Compares the row with a message that has the row's id. Returns `None` if the row belongs to another source.
    pub(super) fn compare(self, message: &MessageKey) -> Option<Recorded> {
        match message.compare(self.fingerprint) {
            Identity::OtherSource => None,
            _ if outbox_core::tenant::differ(self.tenant, message.tenant()) => {
                Some(Recorded::OtherTenant)
            }
            Identity::Same if self.unfinished => Some(Recorded::Unfinished),
            Identity::Same => Some(Recorded::Duplicate),
            Identity::OtherContent => Some(Recorded::ReusedId),
        }
    }
}

/// Reads the result of [`SeaOrm::existing_rows_query`] into a map by message id.
pub(super) fn by_id(rows: &[QueryResult]) -> Result<HashMap<Uuid, ExistingInboxRow>, DbErr> {
    let entries = read_all(rows, |row| {
        Ok((row.get("message_id")?, ExistingInboxRow::read(row)?))
    })?;
    Ok(entries.into_iter().collect())
}

/// Runs `insert`, and cancels its statement on the server if the statement still waits after [`ROW_WAIT`]. `insert`
/// then fails, and the message is redelivered.
async fn with_row_wait_limit<T>(
    store: &SeaOrm,
    writer: &InboxWriter,
    insert: impl Future<Output = T>,
) -> T {
    let watchdog = &store.connections.watchdog;
    match writer.session().map(SessionFilter) {
        Some(session) => watchdog.cancel_after(ROW_WAIT, &session, insert).await,
        None => insert.await,
    }
}

/// Begins a handler's transaction, sets its [guard savepoint](crate::db::guard), and records `messages` in the inbox.
///
/// `whole_call` has `messages`, and those that the transaction records later. If one of them has a cancellation or a dead letter,
/// each new message is [`Recorded::Cancelled`] or [`Recorded::Dead`].
pub(crate) async fn begin(
    store: &SeaOrm,
    isolation: Option<IsolationLevel>,
    writer: &InboxWriter,
    messages: &[MessageKey],
    whole_call: &[MessageKey],
) -> Result<(AnyTransaction, Vec<Recorded>), StoreError> {
    let isolation = store.isolation_level(writer.isolation()).or(isolation);
    let (begun, obstacle) =
        match begin_and_search(store, isolation, writer, messages, whole_call).await {
            Err(error) if Box::pin(store.has_left_server(writer.server(), &error)).await => {
                return Err(server_changed(RECORD));
            }
            found => found?,
        };
    let RecordedTransaction { tx, mut recorded } = begun;
    if obstacle != Recorded::New {
        // The obstacle can be that of a later message, whose row the transaction inserts without a further search.
        let precedes_others =
            whole_call.len() > messages.len() && recorded == [Recorded::Duplicate];
        let stopped = |recorded| match (recorded, obstacle) {
            (_, Recorded::Cancelled) => with_mark(recorded),
            (Recorded::New, _) => obstacle,
            _ => recorded,
        };
        recorded = match precedes_others {
            true => vec![obstacle],
            false => recorded.into_iter().map(stopped).collect(),
        };
    }
    Ok((tx.into_inner()?, recorded))
}

/// Returns the transaction, with the result of [`cancel::search_with`].
///
/// While a service has no cancellations, a single message saves the round trip of that search. Its INSERT then looks for a letter,
/// and fails if there is one.
async fn begin_and_search<'a>(
    store: &'a SeaOrm,
    isolation: Option<IsolationLevel>,
    writer: &InboxWriter,
    messages: &[MessageKey],
    whole_call: &[MessageKey],
) -> Result<(RecordedTransaction<'a>, Recorded), StoreError> {
    let service = store.service.name().unwrap_or_default();
    if let [message] = whole_call
        && !store.inner.job_usage.may_have_cancellations(service)
    {
        writer.set_checks_letters(!message.is_replay());
        let begun = Box::pin(begin_and_record(store, isolation, writer, messages)).await;
        writer.set_checks_letters(false);
        match begun {
            Err(error)
                if cause(&error).is_some_and(|cause| cause.code() == Some(NULL_VIOLATION)) => {}
            begun => return Ok((begun?, Recorded::New)),
        }
    }
    let beginning = Box::pin(begin_and_record(store, isolation, writer, messages));
    cancel::search_with(store, writer.consumer(), whole_call, beginning).await
}

async fn begin_and_record<'a>(
    store: &'a SeaOrm,
    isolation: Option<IsolationLevel>,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<RecordedTransaction<'a>, StoreError> {
    let backend = store.dialect().backend();
    let driver = writer
        .borrowed()
        .and_then(|wanted| SqlLibrary::lending(wanted, backend));
    if let [message] = messages
        && driver == Some(SqlLibrary::Sqlx)
        && combined_begin::is_available(store)
        && let Some(tx) = Box::pin(begin_with_row(store, isolation, writer, *message)).await?
    {
        return Ok(RecordedTransaction {
            tx: ResetOnDrop::new(store, tx),
            recorded: vec![Recorded::New],
        });
    }
    let beginning = store.begin_handling(driver.unwrap_or(SqlLibrary::SeaOrm), isolation);
    let BegunTransaction { tx, session } = beginning.await?;
    let tx = ResetOnDrop::new(store, tx);
    let opening = handler_commit::after_begin(store, writer);
    let recording: BoxFuture<'_, _> = if store.connections.shares_sessions() {
        Box::pin(record_in_shared_session(
            store,
            tx.get()?,
            opening,
            writer,
            messages,
        ))
    } else {
        writer.set_session(session.map(|session| session.0));
        Box::pin(guard_and_record(
            store,
            tx.get()?,
            &opening,
            writer,
            messages,
        ))
    };
    let recorded = recording.await?;
    Ok(RecordedTransaction { tx, recorded })
}

/// Returns the state of a message that a mark hits. Its id can belong to the message that has replaced it.
pub(super) const fn with_mark(recorded: Recorded) -> Recorded {
    match recorded {
        Recorded::New | Recorded::ReusedId | Recorded::OtherTenant => Recorded::Cancelled,
        ended => ended,
    }
}

/// Begins sqlx's transaction, sets its guard, and records a new message, all in one round trip.
///
/// Returns `None` if the message's id is taken, or if the connection was dead. Nothing is open then, and separate statements handle these cases.
async fn begin_with_row(
    store: &SeaOrm,
    isolation: Option<IsolationLevel>,
    writer: &InboxWriter,
    message: MessageKey,
) -> Result<Option<AnyTransaction>, StoreError> {
    let connection = combined_begin::acquire(store).await?;
    // The statements depend on what the pool has learned from its first connection.
    let opening = handler_commit::after_begin(store, writer);
    // sqlx's `begin_with` returns no number of rows, so a copy must cause an error.
    let insert = literal_insert(store, writer, NewInboxRow::of(message));
    let statements = format!("{opening}; {insert}");
    match connection.begin(isolation, &statements, ROW_WAIT).await {
        Err(error) if is_duplicate(&error) || guard::lost_its_connection(&error) => {
            store.connections.replace_if_stale(&error);
            Ok(None)
        }
        begun => {
            let BegunTransaction { tx, session } = finish_recording(store, begun)?;
            writer.set_session(session.map(|session| session.0));
            Ok(Some(tx))
        }
    }
}

/// Sets the guard and records `messages` behind a pooler or on the application's pool. There, outbox does not know
/// which session of the server runs `tx`. So this function finds the session first, which is needed to cancel a wait
/// for an inbox row.
async fn record_in_shared_session(
    store: &SeaOrm,
    tx: &AnyTransaction,
    opening: String,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, StoreError> {
    let pools = &store.connections;
    let mut first_statements = pools.lock_timeout().unwrap_or_default() + &opening;
    let find_session = SessionFilter::of_transaction(&pools.monitor, tx, &mut first_statements);
    let session = store.bounded(guard::BEGIN, find_session).await?;
    writer.set_session(session.map(|session| session.0));
    let mut on_cancel = pools.watch_on_drop();
    let recorded = guard_and_record(store, tx, &first_statements, writer, messages).await;
    on_cancel.disarm();
    recorded
}

/// Runs the statements of `opening`, and records `messages`. For a single new message, both take one round trip together.
async fn guard_and_record(
    store: &SeaOrm,
    tx: &AnyTransaction,
    opening: &str,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, StoreError> {
    let [message] = messages else {
        let guarded = tx.execute_unprepared(opening).await;
        guarded.map_err(|error| failed(guard::BEGIN, &error))?;
        return store.record(tx, writer, messages).await;
    };
    let recorded = guard_and_record_one(store, tx, opening, writer, *message).await;
    Ok(vec![finish_recording(store, recorded)?])
}

/// Converts the error of an attempt to record messages, or passes the failpoint after a successful attempt.
pub(super) fn finish_recording<T>(
    store: &SeaOrm,
    result: Result<T, DbErr>,
) -> Result<T, StoreError> {
    let recorded = result.map_err(|error| {
        store.connections.replace_if_stale(&error);
        failed(RECORD, &error)
    })?;
    Failpoint::after(|| format!("{RECORD}: INSERT")).passed();
    Ok(recorded)
}

/// Returns the value of the column `unfinished` in a new row.
fn initial_unfinished(store: &SeaOrm) -> &'static str {
    if handler_commit::is_prevented(store) {
        "0"
    } else {
        "1"
    }
}

/// Adds a new row to the rows that `writer` must mark as finished before the commit. That is needed only on databases
/// that insert the row as [unfinished](handler_commit).
fn note_inserted(store: &SeaOrm, writer: &InboxWriter, id: Uuid) {
    if !handler_commit::is_prevented(store) {
        writer.add_unfinished(id);
    }
}

/// A message that is not yet known to be new or a duplicate.
struct UndecidedMessage {
    /// The message's position in the caller's list.
    index: usize,
    message: MessageKey,
    /// The inbox row to insert for the message: with the message's own id at first, or with its `id_in_source` if
    /// another source has used that id.
    row: NewInboxRow,
}

/// The result of inserting the inbox rows of a list of messages.
struct InsertRound {
    /// The fingerprints of the inserted rows, by id. [`decide`](Self::decide) removes a row when it reports the row's
    /// message as new.
    unclaimed: HashMap<Uuid, Uuid>,
    /// The rows that existed before, and the inserted rows whose message was already reported as new.
    existing: HashMap<Uuid, ExistingInboxRow>,
}

impl InsertRound {
    /// Decides whether a message is new. Returns `None` if its id belongs to another source.
    fn decide(&mut self, undecided: &UndecidedMessage) -> Option<Recorded> {
        let NewInboxRow {
            id,
            fingerprint,
            tenant,
        } = undecided.row;
        // An inserted row counts only for the first message that matches it. So a message that is listed twice is new
        // only once.
        if self.unclaimed.get(&id) == Some(&fingerprint) {
            self.unclaimed.remove(&id);
            let row = ExistingInboxRow {
                fingerprint,
                unfinished: false,
                can_yield: false,
                tenant,
            };
            self.existing.insert(id, row);
            return Some(Recorded::New);
        }
        match self.existing.get(&id) {
            Some(row) => row.compare(&undecided.message),
            // The row was pruned between the INSERT and the query. It is assumed to have been this message's row.
            None => Some(Recorded::Duplicate),
        }
    }
}

/// Inserts the rows of the new messages, and returns for each message whether it was new.
///
/// Most messages are new, so all rows are inserted first, and only the rows that already existed are read. If another
/// source has used a message's id, a second round records that message under its `id_in_source`.
pub(super) async fn record(
    store: &SeaOrm,
    tx: &AnyTransaction,
    writer: &InboxWriter,
    messages: &[MessageKey],
) -> Result<Vec<Recorded>, DbErr> {
    let mut recorded = vec![None; messages.len()];
    for id_of in [MessageKey::id, MessageKey::id_in_source] {
        let undecided = undecided_messages(messages, &recorded, id_of);
        if undecided.is_empty() {
            break;
        }
        let mut round = insert_round(store, tx, writer, &undecided).await?;
        let mut ids_of_others = BTreeSet::new();
        for message in undecided {
            let existing = round.existing.get_mut(&message.row.id);
            let decision = match existing.filter(|row| row.yields_to(&message.message)) {
                Some(row) => Some(take_over(store, tx, writer, &message, row).await?),
                None => round.decide(&message),
            };
            match decision {
                Some(Recorded::New) => note_inserted(store, writer, message.row.id),
                Some(Recorded::ReusedId | Recorded::OtherTenant) | None => {
                    ids_of_others.insert(message.row.id);
                }
                Some(_) => {}
            }
            recorded[message.index] = decision;
        }
        if let Some(update) = retention_extension(store, writer.consumer(), &ids_of_others) {
            tx.execute_raw(update).await?;
        }
    }
    // A message is still undecided if other messages have taken both its id and its `id_in_source`.
    let decisions = recorded
        .into_iter()
        .map(|decision| decision.unwrap_or(Recorded::ReusedId));
    Ok(decisions.collect())
}

/// Gives the `row` of a cancelled message to a later message with its id, unless that one is cancelled, too.
async fn take_over(
    store: &SeaOrm,
    tx: &AnyTransaction,
    writer: &InboxWriter,
    later: &UndecidedMessage,
    row: &mut ExistingInboxRow,
) -> Result<Recorded, DbErr> {
    let marks = cancellation::hit_query(store, writer.consumer(), later.message);
    if !tx.query_all_raw(store.statement(marks)).await?.is_empty() {
        return Ok(Recorded::Duplicate);
    }
    let NewInboxRow {
        id,
        fingerprint,
        tenant,
    } = later.row;
    let update = sql!(
        "UPDATE {store.tables().inbox} SET fingerprint = ${fingerprint}, inbox_tenant = ${tenant}, \
         discarded = {InboxOutcome::Handled}, \
         unfinished = {initial_unfinished(store)}, processed_at = {store.now()} \
         WHERE message_id = ${id} AND consumer = ${store.service.qualify(writer.consumer())} AND {can_yield()}"
    );
    let updating = tx.execute_raw(store.connections.tagged(store.statement(update)));
    // Usually a copy was faster. The next delivery reads the row again.
    if with_row_wait_limit(store, writer, updating)
        .await?
        .rows_affected()
        == 0
    {
        return Err(DbErr::RecordNotUpdated);
    }
    *row = ExistingInboxRow {
        fingerprint,
        unfinished: false,
        can_yield: false,
        tenant,
    };
    Ok(Recorded::New)
}

/// Returns the messages without a decision in `recorded`, each with its row under the id that `id_of` gives.
fn undecided_messages(
    messages: &[MessageKey],
    recorded: &[Option<Recorded>],
    id_of: impl Fn(&MessageKey) -> Uuid,
) -> Vec<UndecidedMessage> {
    let mut undecided = Vec::new();
    for (index, (&message, decision)) in messages.iter().zip(recorded).enumerate() {
        if decision.is_none() {
            let row = NewInboxRow {
                id: id_of(&message),
                ..NewInboxRow::of(message)
            };
            undecided.push(UndecidedMessage {
                index,
                message,
                row,
            });
        }
    }
    undecided
}

/// Inserts the rows of `undecided`, and reads the rows whose ids were taken.
async fn insert_round(
    store: &SeaOrm,
    tx: &AnyTransaction,
    writer: &InboxWriter,
    undecided: &[UndecidedMessage],
) -> Result<InsertRound, DbErr> {
    let mut rows: Vec<_> = undecided.iter().map(|message| message.row).collect();
    // The rows go in ascending order. Two transactions with several common ids then wait for each other without a deadlock.
    rows.sort_by_key(|row| row.id);
    rows.dedup_by_key(|row| row.id);
    let inserted = with_row_wait_limit(store, writer, insert(store, tx, writer, &rows)).await?;

    let taken_ids = rows
        .iter()
        .map(|row| row.id)
        .filter(|id| !inserted.contains(id));
    let query = store.existing_rows_query(writer.consumer(), taken_ids);
    let existing = match query {
        Some(query) => by_id(&tx.query_all_raw(query).await?)?,
        None => HashMap::new(),
    };
    let new_rows = rows.iter().filter(|row| inserted.contains(&row.id));
    Ok(InsertRound {
        unclaimed: new_rows.map(|row| (row.id, row.fingerprint)).collect(),
        existing,
    })
}

/// Inserts those of `rows` whose id is new, and returns their ids. The ids of `rows` must ascend, without duplicates.
///
/// If an open transaction has inserted one of the ids, the statement waits for that transaction to end.
async fn insert(
    store: &SeaOrm,
    tx: &AnyTransaction,
    writer: &InboxWriter,
    rows: &[NewInboxRow],
) -> Result<HashSet<Uuid>, DbErr> {
    let mut statement = insert_statement(store, writer, rows);
    if let Some(skip_duplicates) = store.dialect().skip_duplicates() {
        statement
            .sql
            .extend([" ", skip_duplicates, " RETURNING message_id"]);
        let inserted = tx.query_all_raw(statement).await?;
        let ids: Vec<Uuid> = read_all(&inserted, |row| row.get("message_id"))?;
        return Ok(ids.into_iter().collect());
    }
    // This database reports a duplicate with an error. A failed INSERT changes nothing, so all rows are tried together
    // first, and one by one only after an error.
    if has_inserted(tx.execute_raw(statement).await)? {
        return Ok(rows.iter().map(|row| row.id).collect());
    }
    let mut inserted = HashSet::new();
    if rows.len() > 1 {
        for row in rows {
            let statement = insert_statement(store, writer, &[*row]);
            if has_inserted(tx.execute_raw(statement).await)? {
                inserted.insert(row.id);
            }
        }
    }
    Ok(inserted)
}

fn insert_statement(store: &SeaOrm, writer: &InboxWriter, rows: &[NewInboxRow]) -> Statement {
    let ids = rows.iter().map(|row| row.id).collect();
    let fingerprints = rows.iter().map(|row| row.fingerprint).collect();
    let consumers = vec![store.service.qualify(writer.consumer()); rows.len()];
    let mut columns = vec![
        Column::new("message_id", Items::Ids(ids)),
        Column::new("fingerprint", Items::Ids(fingerprints)),
        Column::new("consumer", Items::Texts(consumers)),
        Column::constant("unfinished", initial_unfinished(store)),
        Column::constant("processed_at", store.now()),
    ];
    columns.extend(tenant::column(
        store.dialect().backend(),
        "inbox_tenant",
        rows.iter().map(|row| row.tenant),
    ));
    let statement = store
        .dialect()
        .insert(&store.tables().inbox, &columns, rows.len());
    store.connections.tagged(statement)
}

/// Returns whether an INSERT has inserted its rows. The error for a duplicate means that it has not.
fn has_inserted(result: Result<ExecResult, DbErr>) -> Result<bool, DbErr> {
    match result {
        Ok(done) => Ok(done.rows_affected() > 0),
        Err(error) if is_duplicate(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs the statements of `opening`, and records one message.
pub(crate) async fn guard_and_record_one(
    store: &SeaOrm,
    tx: &AnyTransaction,
    opening: &str,
    writer: &InboxWriter,
    message: MessageKey,
) -> Result<Recorded, DbErr> {
    let row = NewInboxRow::of(message);
    let inserting = guard_and_insert(store, tx, opening, writer, row);
    let decision = with_row_wait_limit(store, writer, inserting).await?;
    if let Some(recorded) = decision {
        note_inserted(store, writer, row.id);
        return Ok(recorded);
    }
    // The id is taken. `record` compares the fingerprints, and so finds out whether the message is a copy.
    let recorded = record(store, tx, writer, &[message]).await?;
    Ok(recorded.first().copied().unwrap_or(Recorded::Duplicate))
}

/// Runs the statements of `opening`, and inserts `row`. Returns `None` if the row's id is taken.
///
/// Except on SQLite, the guard and the INSERT take one round trip together. Only statements without parameters can be
/// sent together, so the INSERT has literals.
async fn guard_and_insert(
    store: &SeaOrm,
    tx: &AnyTransaction,
    opening: &str,
    writer: &InboxWriter,
    row: NewInboxRow,
) -> Result<Option<Recorded>, DbErr> {
    let dialect = store.dialect();
    if !dialect.has_server() {
        tx.execute_unprepared(opening).await?;
        let inserted = insert(store, tx, writer, &[row]).await?;
        return Ok(inserted.contains(&row.id).then_some(Recorded::New));
    }
    let insert = literal_insert(store, writer, row);
    let skip_duplicates = dialect.skip_duplicates().unwrap_or_default();
    // The tag is an SQL comment by which outbox finds this statement among the server's running statements, to cancel
    // it. The tag occurs twice, because PostgreSQL lists the whole text, and MySQL lists only the INSERT.
    let tag = store.connections.tag();
    let sql = format!("{tag}{opening}; {tag}{insert} {skip_duplicates}");
    let rows = match tx.execute_unprepared(&sql).await {
        Ok(done) => done.rows_affected(),
        Err(error) if is_duplicate(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(match rows {
        // Without the clause, a copy fails. The sum of rows is not probed on such a database, so no effect may depend on it.
        0 if dialect.skip_duplicates().is_some() => None,
        _ => Some(Recorded::New),
    })
}

/// Returns a plain INSERT of `row` without parameters.
fn literal_insert(store: &SeaOrm, writer: &InboxWriter, row: NewInboxRow) -> String {
    let backend = store.dialect().backend();
    let (tenant_column, tenant) = match row.tenant {
        Some(tenant) => (", inbox_tenant", sql!(", {literal::id(backend, tenant)}")),
        None => ("", Fragment::default()),
    };
    let now = store.now();
    let inbox = &store.tables().inbox;
    let id = literal::id(backend, row.id);
    let fingerprint = literal::id(backend, row.fingerprint);
    let consumer = literal::text(backend, &store.service.qualify(writer.consumer()));
    let mut unfinished = sql!("{initial_unfinished(store)}");
    if writer.checks_letters() {
        unfinished = sql!(
            "CASE WHEN {letter::is_absent(store, writer.consumer(), &id)} THEN {unfinished} END"
        );
    }
    let insert = sql!(
        "INSERT INTO {inbox} (message_id, fingerprint, consumer, unfinished, processed_at{tenant_column}) \
         VALUES ({id}, {fingerprint}, {consumer}, {unfinished}, {now}{tenant})"
    );
    insert.into_text()
}

/// Returns the statement that makes the rows with these `ids` outlive the rows that are being recorded now.
///
/// A message is recorded under its `id_in_source` because one of these rows has taken the message's own id. If that row
/// were pruned earlier, the next copy of the message would find its own id free, and would count as new.
pub(super) fn retention_extension(
    store: &SeaOrm,
    consumer: &str,
    ids: &BTreeSet<Uuid>,
) -> Option<Statement> {
    // A handler with its own transaction inserts its row later, within its time-out.
    const MARGIN: Duration = Duration::from_hours(1);
    if ids.is_empty() {
        return None;
    }
    Some(store.statement(sql!(
        "UPDATE {store.tables().inbox} SET processed_at = {store.after(MARGIN)} \
         WHERE consumer = ${store.service.qualify(consumer)} AND message_id IN ({Fragment::list(ids)})"
    )))
}
