//! Copies the queued messages and the dead letters of moved subjects to their new consumer.

use outbox_core::{
    broker::{ReadPosition, WireMessage},
    error::StoreError,
    store::Move,
    subject::{covers, matches},
};

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, Items, sql},
        system_transaction::SystemTransaction,
    },
    dead_letter::resolve::WILL_BLOCK,
    queue::{
        claims,
        consumer_queue::Queue,
        consumers,
        delivery::chain,
        message::{self, CONTENT, LETTERS},
        queue_row,
        stream::counter::StreamCounter,
    },
};

const PAGE: usize = 500;

fn is_moved(planned: &Move, subject: &str) -> bool {
    planned
        .subjects
        .iter()
        .any(|filter| matches(filter, subject))
}

/// Appends the old consumer's queued messages to the queue of the new one, which then continues in the stream of the
/// database where the old one is. `positions` are those of the old consumer in JetStream.
pub(super) async fn copy_queue(
    store: &SeaOrm,
    tx: &SystemTransaction<'_>,
    counter: StreamCounter,
    planned: &Move,
    positions: &[ReadPosition],
) -> Result<(), StoreError> {
    let [from, to] = [&planned.from, &planned.to].map(|name| store.service.qualify(name));
    let Some(old) = queue_row::lock(tx, &from).await? else {
        return Ok(());
    };
    let seqs = moved_messages(tx, &from, planned).await?;
    // A consumer without order reads JetStream directly, and would keep polling an empty queue.
    if seqs.is_empty() && !positions.is_empty() {
        return Ok(());
    }
    let mut new = consumers::lock_or_create(tx, counter, &planned.to, &to).await?;
    delete_old_copies(&Queue::named(store, &*to), tx, planned).await?;
    for subject in &planned.subjects {
        let copied = old
            .copied_seqs
            .iter()
            .filter(|(filter, _)| covers(filter, subject));
        let start_seq = copied
            .map(|(_, seq)| *seq)
            .max()
            .unwrap_or(counter.last_seq);
        consumers::add_subjects(
            &mut new,
            std::slice::from_ref(subject),
            None,
            counter,
            start_seq,
        );
    }
    let tables = store.tables();
    // A replay gets the origin of its letter, by which the letter's twin finds it.
    let content = CONTENT.split(", ").map(|column| match column {
        "stored_at" => sql!("COALESCE(letter.stored_at, message.stored_at)"),
        _ => sql!("message.{column}"),
    });
    let content = Fragment::join(content, ", ");
    for page in seqs.chunks(PAGE) {
        let new_seqs = Vec::from_iter((new.last_seq + 1..).take(page.len()));
        new.last_seq += i64::try_from(page.len()).unwrap_or_default();
        let columns = [
            ("old_seq", Items::Numbers(page.to_vec())),
            ("new_seq", Items::Numbers(new_seqs)),
        ];
        let pairs = store.dialect().parameter_rows("pair", &columns);
        let insert = sql!(
            "INSERT INTO {tables.queue_message} (queue, seq, origin_stream, origin_seq, {CONTENT}) \
             SELECT ${to}, pair.new_seq, COALESCE(letter.origin_stream, message.origin_stream), \
               COALESCE(letter.origin_seq, message.origin_seq), {content} \
             FROM {pairs} {store.dialect().rows_first_join()} {tables.queue_message} AS message \
               ON message.queue = ${from} AND message.seq = pair.old_seq \
               AND message.seq BETWEEN ${page.first().copied().unwrap_or_default()} AND ${page.last().copied().unwrap_or_default()} \
             LEFT JOIN {tables.dead_letter} AS letter ON message.origin_stream = '{LETTERS}' AND letter.number = message.origin_seq"
        );
        tx.execute(store.statement(insert)).await?;
    }
    tx.execute(new.update(store)).await.map(drop)
}

/// Deletes the copies that `queue` still has from an earlier move. They would run before the earlier messages of their keys.
async fn delete_old_copies(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    planned: &Move,
) -> Result<(), StoreError> {
    let store = tx.db;
    for page in moved_messages(tx, &queue.name, planned).await?.chunks(PAGE) {
        let select = sql!(
            "SELECT DISTINCT chain FROM {store.tables().queue_claim} WHERE {queue.has_seq(page)} AND chain IS NOT NULL"
        );
        let chains = tx
            .fetch(store.statement(select), |row| row.get("chain"))
            .await?;
        let next = queue.delete_and_find_next(tx, page, None, chains).await?;
        if !next.is_empty() {
            tx.execute(claims::release(queue, &next)).await?;
        }
    }
    Ok(())
}

/// Returns the numbers of the messages in `queue` whose subject moves.
async fn moved_messages(
    tx: &SystemTransaction<'_>,
    queue: &str,
    planned: &Move,
) -> Result<Vec<i64>, StoreError> {
    let store = tx.db;
    let mut seqs = Vec::new();
    let mut after = 0_i64;
    loop {
        let select = sql!(
            "SELECT seq, subject FROM {store.tables().queue_message} WHERE queue = ${queue} AND seq > ${after} ORDER BY seq LIMIT {PAGE}"
        );
        let page = tx
            .fetch(store.statement(select), |row| {
                Ok((row.get::<i64>("seq")?, row.get::<String>("subject")?))
            })
            .await?;
        let Some((last, _)) = page.last() else {
            return Ok(seqs);
        };
        after = *last;
        seqs.extend(
            page.iter()
                .filter(|(_, subject)| is_moved(planned, subject))
                .map(|(seq, _)| seq),
        );
    }
}

/// Gives the new consumer a twin of each dead letter of the moved subjects.
pub(super) async fn copy_letters(
    tx: &SystemTransaction<'_>,
    planned: &Move,
) -> Result<(), StoreError> {
    let store = tx.db;
    let table = &store.tables().dead_letter;
    let [from, to] = [&planned.from, &planned.to].map(|name| store.service.qualify(name));
    let kept = sql!(
        "service, fingerprint, {CONTENT}, origin_stream, origin_seq, reason, error, first_error, attempts, deliveries, \
         first_failed_at, dead_at, replays, has_copy"
    );
    // The rest of a twin from an earlier move would take the place of the new one.
    let delete = sql!(
        "DELETE FROM {table} WHERE consumer = ${to} AND state IN ('deleted', 'discarded') AND fingerprint IN (SELECT fingerprint FROM (\
           SELECT DISTINCT fingerprint FROM {table} WHERE consumer = ${from} AND state IN ('dead', 'replaying')) AS open_letter)"
    );
    tx.execute(store.statement(delete)).await?;
    // With a `LIMIT` in place of these ranges, each page would look for the twins of all later letters.
    let is_open = sql!("consumer = ${from} AND state IN ('dead', 'replaying')");
    let select = sql!("SELECT number FROM {table} WHERE {is_open} ORDER BY number");
    let numbers: Vec<i64> = tx
        .fetch(store.statement(select), |row| row.get("number"))
        .await?;
    for page in numbers.chunks(PAGE) {
        let [first, last] =
            [page.first(), page.last()].map(|number| number.copied().unwrap_or_default());
        let select = sql!(
            "SELECT number, subject, headers FROM {table} AS letter WHERE {is_open} \
             AND number BETWEEN ${first} AND ${last} AND (SELECT 1 FROM {table} AS twin WHERE twin.consumer = ${to} \
             AND twin.fingerprint BETWEEN letter.fingerprint AND letter.fingerprint ORDER BY twin.fingerprint LIMIT 1) IS NULL ORDER BY number"
        );
        let page = tx.fetch(store.statement(select), |row| {
            let message = WireMessage {
                subject: row.get("subject")?,
                headers: message::headers(&row.get::<String>("headers")?),
                ..WireMessage::default()
            };
            Ok((row.get::<i64>("number")?, message))
        });
        let page = page.await?;
        let moved = Vec::from_iter(
            page.iter()
                .filter(|(_, message)| is_moved(planned, &message.subject)),
        );
        if moved.is_empty() {
            continue;
        }
        // A chain depends on its consumer. `Items` cannot hold NULL, so 0 stands for a letter without a key.
        let chains = moved
            .iter()
            .map(|(_, message)| chain::of_letter(&to, message).unwrap_or_default());
        let columns = [
            (
                "old_number",
                Items::Numbers(moved.iter().map(|(number, _)| *number).collect()),
            ),
            ("new_chain", Items::Numbers(chains.collect())),
        ];
        let pairs = store.dialect().parameter_rows("pair", &columns);
        let insert = sql!(
            "INSERT INTO {table} (consumer, state, chain, blocking_seq, copy_outdated_at, {kept}) \
             SELECT ${to}, 'dead', NULLIF(pair.new_chain, 0), CASE WHEN blocking_seq IS NOT NULL THEN {WILL_BLOCK} END, \
               CASE WHEN has_copy = 1 THEN {store.now()} END, {kept} \
             FROM {pairs} {store.dialect().rows_first_join()} {table} AS letter ON letter.number = pair.old_number ORDER BY letter.number"
        );
        tx.execute(store.statement(insert)).await?;
    }
    Ok(())
}
