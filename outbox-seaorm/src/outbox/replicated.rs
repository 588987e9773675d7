//! Reads the outbox from the rows that [logical replication](crate::replication) has received.

use std::{sync::Arc, time::Duration};

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{OutboxRow, ReadQuery},
};
use tokio::time::{Instant, sleep};

use crate::{
    SeaOrm,
    db::{dialect::sql, error::refused},
    outbox::select,
    replication::{
        feed::{Feed, FeedStatus, Snapshot},
        stream::{self, ReplicatedOutbox},
    },
    task::spawn,
};

const PREPARE: &str = "prepare logical replication";
const SNAPSHOT: &str = "read the current snapshot";
/// How many times the relay checks whether other sessions can see a commit that the replication stream has reported.
/// After that many checks, the relay reads the table instead.
const VISIBILITY_CHECKS: u32 = 30;
/// The checks of visibility up to this index are not followed by a [`PAUSE`]. Most commits are visible by then.
const LAST_CHECK_WITHOUT_PAUSE: u32 = 5;
const PAUSE: Duration = Duration::from_millis(1);

/// The state of a [`Feed`], the buffer of replicated rows, at the time at which the relay has read the table.
struct FeedAtRead {
    /// The serial number of the replication stream that was open. Each new stream gets a higher one.
    stream: u64,
    /// How many times the feed had exceeded its memory limit and dropped its rows.
    drops: u32,
    /// Whether the relay must read the table to its end before it can use the feed.
    is_behind: bool,
}

impl SeaOrm {
    /// Returns the next rows that the replication stream has delivered. `None` if the relay must read the table.
    ///
    /// The stream reports a commit when the commit is on the disk. Other sessions see its rows a moment later, or only
    /// when a synchronous standby has them. The rows wait here until then, so that a handler finds the data that its
    /// event refers to.
    pub(crate) async fn take_received(
        &self,
        target: &str,
        limit: u32,
        max_bytes: usize,
    ) -> Result<Option<Vec<OutboxRow>>, StoreError> {
        let feeds = &self.inner.replication.feeds;
        for check in 0..VISIBILITY_CHECKS {
            let status = {
                let mut open = feeds.lock();
                open.last_used = Some(Instant::now());
                open.feeds.get(target).map(Feed::status)
            };
            match status {
                None | Some(FeedStatus::Behind) => return Ok(None),
                Some(FeedStatus::Empty) => return Ok(Some(Vec::new())),
                Some(FeedStatus::HasRows) => {}
            }
            let visible = self.snapshot().await?;
            let mut rows = None;
            if let Some(feed) = feeds.lock().feeds.get_mut(target) {
                rows = feed.take(limit, max_bytes, &visible);
            }
            if rows.as_ref().is_none_or(|rows| !rows.is_empty()) {
                return Ok(rows);
            }
            if check > LAST_CHECK_WITHOUT_PAUSE {
                sleep(PAUSE).await;
            }
        }
        Ok(None)
    }

    /// Records in the feed that the relay has read `rows` from the table, so that the feed does not deliver them again.
    ///
    /// If `rows` is empty, the relay has caught up. This method then opens the replication stream, or, if one is open,
    /// lets the relay take its next rows from the feed instead of the table.
    pub(crate) async fn reconcile_with_feed(
        &self,
        target: &str,
        query: &ReadQuery,
        rows: Vec<OutboxRow>,
    ) -> Result<Vec<OutboxRow>, StoreError> {
        let replication = &self.inner.replication;
        if replication.source.is_none() {
            return Ok(rows);
        }
        let at_read = {
            let mut open = replication.feeds.lock();
            open.last_used = Some(Instant::now());
            let stream = open.stream;
            open.feeds.get_mut(target).map(|feed| {
                if query.all {
                    feed.fall_behind();
                }
                let is_behind = feed.record_table_read(&rows);
                FeedAtRead {
                    stream,
                    drops: feed.drops(),
                    is_behind,
                }
            })
        };
        let Some(at_read) = at_read else {
            if rows.is_empty() {
                self.open_stream().await;
            }
            return Ok(rows);
        };
        if !at_read.is_behind || !rows.is_empty() {
            return Ok(rows);
        }
        // If a read after this snapshot finds nothing, the relay has all rows that the snapshot sees. The feed has all
        // others, unless the stream was replaced or the feed has dropped rows meanwhile.
        let snapshot = self.snapshot().await?;
        let rows = select(self, target, query).await?;
        if rows.is_empty() {
            let mut open = replication.feeds.lock();
            if open.stream == at_read.stream
                && let Some(feed) = open.feeds.get_mut(target)
                && feed.drops() == at_read.drops
            {
                feed.catch_up(snapshot);
            }
        }
        Ok(rows)
    }

    async fn snapshot(&self) -> Result<Snapshot, StoreError> {
        let sql = sql!(
            "SELECT pg_current_snapshot()::text AS snapshot, (pg_current_wal_insert_lsn() - '0/0')::bigint AS lsn"
        );
        let found = self.fetch_one(SNAPSHOT, self.statement(sql), |row| {
            Ok(Snapshot::parse(
                &row.get::<String>("snapshot")?,
                row.get("lsn")?,
            ))
        });
        let snapshot = found.await?.flatten();
        snapshot.ok_or_else(|| {
            let message = "the database's answer is not a snapshot";
            refused(StoreErrorKind::Other, SNAPSHOT, message)
        })
    }

    /// Opens a replication stream in the background, unless one is open or the last attempt was too recent.
    async fn open_stream(&self) {
        let replication = &self.inner.replication;
        let Some(source) = &replication.source else {
            return;
        };
        if replication.has_stream() {
            return;
        }
        let outboxes = match self.publications().await {
            Ok(outboxes) => outboxes,
            Err(error) => {
                // The warning includes the cause, whose text has the `CREATE PUBLICATION` that an operator can run.
                match std::error::Error::source(&error) {
                    Some(cause) => stream::warn(&format!("{error}: {cause}")),
                    None => stream::warn(&error),
                }
                replication.feeds.lock().failures += 1;
                Vec::new()
            }
        };
        let source = source.clone();
        let feeds = Arc::clone(&replication.feeds);
        let wake = self.inner.notifier.waker();
        // The task is spawned even after a failure, because the pause before the next attempt counts from the task's start.
        let task = spawn(async move {
            if !outboxes.is_empty() {
                stream::follow(&source, &outboxes, &feeds, &wake).await;
            }
        });
        replication.started(task);
    }

    /// Returns the PostgreSQL publication (`CREATE PUBLICATION`) of each outbox table, and creates the missing ones. A
    /// publication's name contains its table's OID, which makes the name unique in the database.
    async fn publications(&self) -> Result<Vec<ReplicatedOutbox>, StoreError> {
        let mut outboxes = Vec::new();
        for (target, table) in self.tables().outboxes() {
            let sql = sql!(
                "SELECT t.id, EXISTS(SELECT FROM pg_publication WHERE pubname = 'outbox_' || t.id)::int AS published \
                       FROM (SELECT to_regclass(${table.to_string()})::oid::bigint AS id) AS t WHERE t.id IS NOT NULL"
            );
            let query = self.statement(sql);
            let found = self.fetch_one(PREPARE, query, |row| {
                Ok((row.get::<i64>("id")?, row.get::<bool>("published")?))
            });
            let Some((id, exists)) = found.await? else {
                continue;
            };
            let publication = format!("outbox_{id}");
            if !exists {
                let create = sql!(
                    "CREATE PUBLICATION outbox_{id} FOR TABLE {table} WITH (publish = 'insert')"
                );
                let created = self.execute(PREPARE, self.statement(create.clone())).await;
                created.map_err(|error| {
                    let create = create.into_text();
                    let message = format!("{error}; a role that may do so can run: {create}");
                    refused(error.kind(), PREPARE, message)
                })?;
            }
            outboxes.push(ReplicatedOutbox {
                id: u32::try_from(id).unwrap_or_default(),
                target: target.to_owned(),
                publication,
            });
        }
        Ok(outboxes)
    }
}
