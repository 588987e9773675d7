//! Stores a dead letter.

use outbox_core::{
    broker::{DeadLetter, DeadReason, StreamPosition, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::{Announcement, MessageKey},
};
use sea_orm::{DbErr, Statement};
use uuid::Uuid;

use super::{
    announce::{self, FirstDeath},
    copies,
};
use crate::{
    SeaOrm,
    db::{
        clock::time_micros,
        dialect::{Fragment, sql},
        error::refused,
        header_facts::HeaderFact,
        packet::{self, PacketLimit},
        rows::SqlRow,
        system_transaction::SystemTransaction,
        tenant,
    },
    queue::{delivery::chain, message::lines},
    service_record::subscriptions,
};

const STORE: &str = "store a dead letter";

/// The choice whether the broker's DLQ gets a copy of a dead letter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DlqCopy {
    Wanted,
    None,
}

/// Stores a letter, unless its message already has one. Returns the letter's number.
///
/// If the failed delivery was the replay of the letter `replayed`, that letter's row becomes dead again instead. In both cases,
/// `announcement` commits with the row.
pub(crate) async fn store(
    store: &SeaOrm,
    letter: &DeadLetter,
    key: Option<MessageKey>,
    replayed: Option<u64>,
    dlq: DlqCopy,
    announcement: Option<&Announcement>,
) -> Result<u64, StoreError> {
    let consumer = store.service.qualify(&letter.consumer);
    check_size(store, &letter.message).await?;
    // A handler that has ended its transaction needs an operator, also if a copy of its message has succeeded.
    let first_announcement = announcement
        .filter(|_| replayed.is_none() && letter.reason != DeadReason::TransactionEnded);
    let recorded = match first_announcement {
        Some(_) => subscriptions::read(store).await?,
        None => Default::default(),
    };
    let subject = &letter.message.subject;
    let partners = Vec::from_iter(
        recorded
            .partners(&letter.consumer, subject)
            .map(|partner| store.service.qualify(&partner.consumer)),
    );
    let is_contested = first_announcement
        .is_some_and(|announcement| announcement.is_outcome || !partners.is_empty());
    let death = key.filter(|_| is_contested).map(|message| FirstDeath {
        inbox: recorded.inbox(&letter.consumer, subject),
        message,
        partners: &partners,
    });
    let mut row = LetterRow {
        store,
        consumer: &consumer,
        columns: failure_columns(store, &consumer, letter, dlq),
        dlq,
        announcement,
        death,
    };
    if let Some(number) = replayed {
        let is_same_replay = sql!("paced_by = 0 AND replays = {letter.replays}");
        row.overwrite(number, &is_same_replay).await?;
        return Ok(number);
    }

    // The inbox row or the letter of another tenant's equal message can have the usual fingerprint.
    let own = key.map(|key| key.of_own_tenant().fingerprint());
    let mut fingerprint = match key.zip(own) {
        None => by_position(&letter.origin),
        Some((_, own)) if letter.reason.shares_id() => own,
        Some((key, _)) => key.fingerprint(),
    };
    let mut is_new = row.insert(fingerprint, &letter.origin).await?;
    if let Some((key, own)) = key
        .zip(own)
        .filter(|(_, own)| !is_new && *own != fingerprint)
        && tenant::differs_in(
            &row.find(fingerprint, "headers", |row| row.get::<String>("headers"))
                .await?,
            key.tenant(),
        )
    {
        fingerprint = own;
        is_new = row.insert(fingerprint, &letter.origin).await?;
    }
    if !is_new {
        // The message already has a letter, which is overwritten in only three cases. The letter is `deleted`, and so has
        // no content. Or the letter says that the handler is missing, which is outdated if the rollback of a deploy has
        // brought the handler back and that handler has now failed.
        let removed = DeadReason::HandlerRemoved;
        let excluded = DeadReason::SubjectExcluded;
        let is_outdated =
            sql!("(state = 'deleted' OR state = 'dead' AND reason IN ('{removed}', '{excluded}'))");
        let number = row.find_number(fingerprint).await?;
        // A queue finds the letter of its blocking message by the origin.
        row.columns.extend(origin_columns(store, &letter.origin));
        row.overwrite(number, &is_outdated).await?;
        // Or the letter is that of an equal message, which was cancelled before this one was published.
        if let Some(cancellation) = key.and_then(|key| key.after_cancellation()) {
            let is_cancelled = HeaderFact::DoesNotFollow(cancellation).condition();
            row.overwrite(number, &is_cancelled).await?;
        }
    }
    row.find_number(fingerprint).await
}

/// Returns the INSERTs of letters that are discarded from the start. `entry` is the id of the operator's action in the audit log.
pub(crate) fn insert_discarded(
    store: &SeaOrm,
    mut letters: &[(MessageKey, &DeadLetter)],
    entry: i64,
) -> Vec<Statement> {
    let size_of = |(_, letter): &(_, &DeadLetter)| {
        letter.message.payload.len() + letter.message.headers.size()
    };
    let mut statements = Vec::new();
    while let Some(log) = letters.len().checked_ilog2() {
        // Powers of two need few prepared statements.
        let mut count = 1 << log;
        while count > 1 && letters.iter().take(count).map(size_of).sum::<usize>() > packet::SMALL {
            count /= 2;
        }
        let (chunk, later) = letters.split_at(count);
        let rows = chunk.iter().map(|(key, letter)| {
            let consumer = store.service.qualify(&letter.consumer);
            let mut columns = failure_columns(store, &consumer, letter, DlqCopy::None);
            columns.extend(identity_columns(
                store,
                &consumer,
                key.fingerprint(),
                &letter.origin,
            ));
            columns.push(LetterColumn::new("state", sql!("'discarded'")));
            columns.push(LetterColumn::new("entry", sql!("${entry}")));
            columns.push(LetterColumn::new("discarded_at", sql!("{store.now()}")));
            columns
        });
        statements.push(insert_rows(store, &Vec::from_iter(rows)));
        letters = later;
    }
    statements
}

/// Returns the INSERT of `rows`, which all have the same columns.
fn insert_rows(store: &SeaOrm, rows: &[Vec<LetterColumn>]) -> Statement {
    let names = Fragment::join(
        rows.first().into_iter().flatten().map(|column| column.name),
        ", ",
    );
    let values = rows.iter().map(|row| {
        let values = Fragment::join(row.iter().map(|column| column.value.clone()), ", ");
        sql!("({values})")
    });
    let values = Fragment::join(values, ", ");
    store.statement(sql!(
        "INSERT INTO {store.tables().dead_letter} ({names}) VALUES {values}"
    ))
}

/// The row of a dead letter that is about to be written.
struct LetterRow<'a> {
    store: &'a SeaOrm,
    consumer: &'a str,
    columns: Vec<LetterColumn>,
    dlq: DlqCopy,
    announcement: Option<&'a Announcement>,
    death: Option<FirstDeath<'a>>,
}

#[derive(Clone)]
struct LetterColumn {
    name: &'static str,
    value: Fragment,
}

impl LetterColumn {
    const fn new(name: &'static str, value: Fragment) -> Self {
        Self { name, value }
    }
}

impl LetterRow<'_> {
    /// Inserts the row. Returns `false` if the consumer already has a letter with this fingerprint.
    async fn insert(&self, fingerprint: Uuid, origin: &StreamPosition) -> Result<bool, StoreError> {
        let store = self.store;
        let mut columns = self.columns.clone();
        columns.extend(identity_columns(store, self.consumer, fingerprint, origin));
        columns.push(LetterColumn::new("state", sql!("'dead'")));
        let write = |insert| announce::write(store, STORE, insert, self.announcement, self.death);
        store
            .insert_new_with(
                insert_rows(store, &[columns]),
                "consumer, fingerprint",
                write,
            )
            .await
    }

    /// Writes this failure into the existing letter `number` and makes that letter dead, if it meets `condition`.
    async fn overwrite(&self, number: u64, condition: &Fragment) -> Result<(), StoreError> {
        let store = self.store;
        let table = &store.tables().dead_letter;
        let mut changes: Vec<_> = self
            .columns
            .iter()
            .map(|column| sql!("{column.name} = {column.value}"))
            .collect();
        if self.dlq == DlqCopy::None {
            // The DLQ can still have the copy of an earlier failure.
            changes.push(sql!("{copies::outdate(store)}"));
        }
        let changes = Fragment::join(changes, ", ");
        let update = sql!(
            "UPDATE {table} SET {changes}, state = 'dead', paced_by = NULL WHERE number = ${number} AND {condition}"
        );
        announce::write(
            store,
            STORE,
            store.statement(update),
            self.announcement,
            self.death,
        )
        .await
        .map(drop)
    }

    async fn find_number(&self, fingerprint: Uuid) -> Result<u64, StoreError> {
        self.find(fingerprint, "number", |row| row.get("number"))
            .await
    }

    /// Reads `column` of the letter with this fingerprint.
    async fn find<T: Send>(
        &self,
        fingerprint: Uuid,
        column: &'static str,
        read: fn(SqlRow<'_>) -> Result<T, DbErr>,
    ) -> Result<T, StoreError> {
        let store = self.store;
        let table = &store.tables().dead_letter;
        // The table is usually empty. With a plain `=`, PostgreSQL then keeps a plan that reads all letters of the
        // consumer. The range and its order make it choose the unique index.
        let select = sql!(
            "SELECT {column} FROM {table} \
             WHERE consumer = ${self.consumer} AND fingerprint BETWEEN ${fingerprint} AND ${fingerprint} ORDER BY fingerprint"
        );
        let found = store
            .fetch_one(STORE, store.statement(select), read)
            .await?;
        found.ok_or_else(|| {
            refused(
                StoreErrorKind::Busy,
                STORE,
                "the dead letter was removed meanwhile",
            )
        })
    }
}

/// Returns the columns of a new letter that no later failure changes.
fn identity_columns(
    store: &SeaOrm,
    consumer: &str,
    fingerprint: Uuid,
    origin: &StreamPosition,
) -> Vec<LetterColumn> {
    let column = LetterColumn::new;
    let mut columns = vec![
        column("consumer", sql!("${consumer}")),
        column("fingerprint", sql!("${fingerprint}")),
        column("service", sql!("{store.service.literal()}")),
        column("replays", sql!("0")),
    ];
    columns.extend(origin_columns(store, origin));
    columns
}

fn origin_columns(store: &SeaOrm, origin: &StreamPosition) -> [LetterColumn; 3] {
    let column = LetterColumn::new;
    [
        column("origin_stream", sql!("${without_nul(&origin.stream)}")),
        column("origin_seq", sql!("${origin.sequence}")),
        column("stored_at", store.timestamp(origin.stored_at)),
    ]
}

/// Returns the columns that a later failure of the same message overwrites.
fn failure_columns(
    store: &SeaOrm,
    consumer: &str,
    letter: &DeadLetter,
    dlq: DlqCopy,
) -> Vec<LetterColumn> {
    let message = &letter.message;
    let column = LetterColumn::new;
    let first_error = letter.first_error.as_deref().map(without_nul);
    let mut columns = vec![
        column("message_id", sql!("${message.id}")),
        column("subject", sql!("${without_nul(&message.subject)}")),
        column("headers", sql!("${lines(&message.headers)}")),
        column("payload", sql!("${message.payload}")),
        column("chain", sql!("${chain::of_letter(consumer, message)}")),
        column("reason", sql!("${letter.reason.as_str()}")),
        column("error", sql!("${without_nul(&letter.error)}")),
        column("first_error", sql!("${first_error}")),
        column("attempts", sql!("${letter.attempts}")),
        column("deliveries", sql!("${letter.deliveries}")),
        column("first_failed_at", store.timestamp(letter.first_failed_at)),
        column("dead_at", store.timestamp(letter.dead_at)),
    ];
    if dlq == DlqCopy::Wanted {
        columns.push(column("has_copy", sql!("${1_i32}")));
        columns.push(column("copy_outdated_at", store.timestamp(letter.dead_at)));
    }
    columns
}

/// Removes NUL characters, which PostgreSQL refuses in texts.
fn without_nul(text: &str) -> String {
    text.replace('\0', "")
}

/// Derives a fingerprint from a message's position. It serves for a message whose headers cannot be read.
fn by_position(origin: &StreamPosition) -> Uuid {
    let position = format!(
        "{} {} {}",
        origin.stream,
        origin.sequence,
        time_micros(origin.stored_at)
    );
    Uuid::new_v5(&Uuid::NAMESPACE_OID, position.as_bytes())
}

/// Fails if the letter is too large for one statement. MySQL would close the connection, which looks like an outage.
async fn check_size(store: &SeaOrm, message: &WireMessage) -> Result<(), StoreError> {
    /// An allowance for the texts of the errors and for the other columns, in bytes.
    const REST: usize = 16 << 10;
    let size = message.payload.len() + message.headers.size() + REST;
    if size <= packet::SMALL {
        return Ok(());
    }
    let tx = SystemTransaction::begin_volatile(store, STORE).await?;
    let limit = store
        .bounded(STORE, PacketLimit::read(store, tx.connection()?, size))
        .await?;
    tx.rollback().await;
    match limit.0.filter(|limit| size > *limit) {
        Some(limit) => Err(refused(
            StoreErrorKind::Configuration,
            STORE,
            format!("it needs {size} bytes: raise `max_allowed_packet`, which is {limit}"),
        )),
        None => Ok(()),
    }
}
