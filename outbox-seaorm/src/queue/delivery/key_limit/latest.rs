//! With `latest_per_key`, the newest message of a series runs instead of its older messages. The claims of a
//! [series](crate::queue::delivery::series) have the same `job_hash`.
//!
//! The newest message is chosen in the transaction that delivers it, so steady publishing cannot postpone its run. The
//! older messages stay in the queue until the consumer has seen that the newest one is no copy.

use std::collections::HashMap;

use outbox_core::error::StoreError;

use super::{admit::AdmittedMessage, release::side_chain};
use crate::{
    db::{
        dialect::{Fragment, Items, sql},
        system_transaction::SystemTransaction,
    },
    queue::{
        claims,
        consumer_queue::Queue,
        delivery::{chain, read::read_page},
        watermark,
    },
    state::stored::ClaimedMessage,
};

const READ_OLDER: &str = "read the messages that a newer one replaces";
/// The most older messages that one call reads.
const OLDER_PAGE: usize = 128;
/// The bound of such a page in bytes. It is small, because each running message reads its own pages.
const OLDER_PAGE_BYTES: usize = 1 << 20;

/// The older messages of a series that are not read yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OlderCursor {
    /// The hash that this build has computed for the series. The claim of the newest message can have that of another build.
    pub(crate) job_hash: i64,
    pub(crate) after_seq: i64,
}

pub(crate) struct OlderPage {
    pub(crate) messages: Vec<ClaimedMessage>,
    pub(crate) rest: Option<OlderCursor>,
}

/// An admitted message that belongs to a series.
struct SeriesMessage {
    seq: i64,
    chain: i64,
    job_hash: i64,
}

/// The extent of the series of an admitted message.
struct SeriesExtent {
    /// The highest number of the series, without the side chain.
    newest: i64,
    /// The lowest number of the series, with the side chain.
    oldest: i64,
}

/// Returns the SQL after `FROM` that selects the claims of a series in `chain`, as `claim`. Both arguments are SQL expressions.
/// A dead claim stems from an ordered consumer, and belongs to its dead letter.
fn claims_of_series(queue: &Queue, chain: &Fragment, job_hash: &Fragment) -> Fragment {
    let condition = sql!("claim.job_hash = {job_hash} AND claim.state <> 'dead'");
    chain::members_where(queue, chain, &condition)
}

/// Exchanges each admitted message for the newest message of its series. Returns the numbers of those resulting messages
/// that have older ones to replace, each with the hash of its series.
pub(super) async fn choose_newest(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    admitted: &mut [AdmittedMessage],
) -> Result<HashMap<i64, i64>, StoreError> {
    let extents = read_extents(queue, tx, admitted).await?;
    let mut replacing = HashMap::new();
    let mut overtaken = Vec::new();
    let mut newest = Vec::new();
    for message in admitted.iter_mut() {
        let Some(extent) = extents.get(&message.seq) else {
            continue;
        };
        if extent.newest > message.seq {
            overtaken.push(message.seq);
            newest.push(extent.newest);
            message.seq = extent.newest;
        }
        if extent.oldest < message.seq
            && let Some(job_hash) = message.link.and_then(|link| link.job_hash)
        {
            replacing.insert(message.seq, job_hash);
        }
    }
    if newest.is_empty() {
        return Ok(replacing);
    }

    let statements = vec![
        claims::block_undelivered(queue, &overtaken),
        claims::deliver(queue, &newest),
    ];
    tx.execute_all(statements).await?;
    let has_seq = queue.has_seq(&newest);
    let sql =
        sql!("SELECT seq, deliveries FROM {queue.store.tables().queue_claim} WHERE {has_seq}");
    let counts = tx.fetch(queue.store.statement(sql), |row| {
        Ok((row.get("seq")?, row.get("deliveries")?))
    });
    let counts: HashMap<i64, i64> = counts.await?.into_iter().collect();
    for message in admitted {
        message.deliveries = counts
            .get(&message.seq)
            .copied()
            .unwrap_or(message.deliveries);
    }
    Ok(replacing)
}

/// Reads the extents of the series of `admitted`, by the numbers of the admitted messages. A replay has no series.
async fn read_extents(
    queue: &Queue,
    tx: &SystemTransaction<'_>,
    admitted: &[AdmittedMessage],
) -> Result<HashMap<i64, SeriesExtent>, StoreError> {
    let rows: Vec<_> = admitted
        .iter()
        .filter_map(|message| {
            let link = message.link?;
            Some(SeriesMessage {
                seq: message.seq,
                chain: link.chain,
                job_hash: link.job_hash?,
            })
        })
        .collect();
    if rows.is_empty() {
        return Ok(HashMap::new());
    }
    let column =
        |value: fn(&SeriesMessage) -> i64| Items::Numbers(rows.iter().map(value).collect());
    let admitted = queue.store.dialect().parameter_rows(
        "admitted",
        &[
            ("seq", column(|message| message.seq)),
            ("chain", column(|message| message.chain)),
            ("side_chain", column(|message| side_chain(message.chain))),
            ("job_hash", column(|message| message.job_hash)),
        ],
    );
    let job_hash = sql!("admitted.job_hash");
    let in_chain = claims_of_series(queue, &sql!("admitted.chain"), &job_hash);
    let in_side_chain = claims_of_series(queue, &sql!("admitted.side_chain"), &job_hash);
    let sql = sql!(
        "SELECT admitted.seq, \
           (SELECT claim.seq FROM {in_chain} ORDER BY claim.chain DESC, claim.seq DESC LIMIT 1) AS newest, \
           (SELECT claim.seq FROM {in_chain} ORDER BY claim.chain, claim.seq LIMIT 1) AS oldest, \
           (SELECT claim.seq FROM {in_side_chain} ORDER BY claim.chain, claim.seq LIMIT 1) AS oldest_aside \
         FROM {admitted}"
    );
    let extents = tx.fetch(watermark::query(queue, sql), |row| {
        let seq = row.get("seq")?;
        let or_own =
            |column| Ok::<_, sea_orm::DbErr>(row.get::<Option<i64>>(column)?.unwrap_or(seq));
        let extent = SeriesExtent {
            newest: or_own("newest")?,
            oldest: or_own("oldest")?.min(or_own("oldest_aside")?),
        };
        Ok((seq, extent))
    });
    Ok(extents.await?.into_iter().collect())
}

/// Reads a page of the `older` messages of the series of the message `newest` in `chain`.
pub(crate) async fn older_than(
    queue: &Queue,
    chain: i64,
    newest: i64,
    older: OlderCursor,
) -> Result<OlderPage, StoreError> {
    let store = &queue.store;
    let job_hash = sql!("${older.job_hash}");
    let page_of = |chain: i64| {
        let of_series = claims_of_series(queue, &sql!("${chain}"), &job_hash);
        sql!(
            "SELECT * FROM (\
               SELECT claim.seq, claim.deliveries FROM {of_series} AND claim.seq > ${older.after_seq} AND claim.seq < ${newest} \
               ORDER BY claim.chain, claim.seq LIMIT {OLDER_PAGE}\
             ) AS older"
        )
    };
    let sql = sql!(
        "{page_of(chain)} UNION ALL {page_of(side_chain(chain))} ORDER BY seq LIMIT {OLDER_PAGE}"
    );
    let claims = store.fetch(READ_OLDER, watermark::query(queue, sql), |row| {
        Ok((row.get("seq")?, row.get("deliveries")?))
    });
    let deliveries: HashMap<i64, i64> = claims.await?.into_iter().collect();
    let page = read_page(queue, &deliveries, OLDER_PAGE_BYTES).await?;
    let read_through = match page.unread.first() {
        Some(first_unread) => Some(first_unread - 1),
        None if deliveries.len() == OLDER_PAGE => deliveries.keys().max().copied(),
        None => None,
    };
    Ok(OlderPage {
        messages: page.messages,
        rest: read_through.map(|after_seq| OlderCursor { after_seq, ..older }),
    })
}
