//! Reads the outbox from the rows that [logical replication](crate::replication) has received.

use std::{sync::Arc, time::Duration};

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{OutboxRow, ReadQuery},
};
use tokio::time::{Instant, sleep};

use crate::replication::{
    feed::{Feed, Snapshot},
    stream::{self, Outbox},
};
use crate::{SeaOrm, db::error::refused, outbox::select};

const PREPARE: &str = "prepare logical replication";
const SNAPSHOT: &str = "read the current snapshot";
/// How often it is looked whether a commit can be seen, before the relay reads the table, and the pause in between.
const LOOKS: u32 = 30;
const AT_ONCE: u32 = 5;
const PAUSE: Duration = Duration::from_millis(1);

impl SeaOrm {
    /// Rows that the stream has delivered; `None` if the table is to be read.
    ///
    /// The stream tells of a commit when it is on the disk. Others see its rows a moment later, or when a synchronous standby
    /// has them. Until then the rows wait here: a handler must find what its event tells of.
    pub(crate) async fn take_received(
        &self,
        target: &str,
        limit: u32,
        max_bytes: usize,
    ) -> Result<Option<Vec<OutboxRow>>, StoreError> {
        let feeds = &self.inner.replication.feeds;
        for look in 0..LOOKS {
            let waiting = {
                let mut open = feeds.lock();
                open.asked = Some(Instant::now());
                open.feeds.get(target).and_then(Feed::is_waiting)
            };
            match waiting {
                None => return Ok(None),
                Some(false) => return Ok(Some(Vec::new())),
                Some(true) => {}
            }
            let visible = self.snapshot().await?;
            let mut rows = None;
            if let Some(feed) = feeds.lock().feeds.get_mut(target) {
                rows = feed.take(limit, max_bytes, &visible);
            }
            if rows.as_ref().is_none_or(|rows| !rows.is_empty()) {
                return Ok(rows);
            }
            // Most commits can be seen at once.
            if look > AT_ONCE {
                sleep(PAUSE).await;
            }
        }
        Ok(None)
    }

    /// Compares rows that were read from the table with the stream, so that none comes twice. If the table is empty for the
    /// relay, the stream takes over.
    pub(crate) async fn compare(
        &self,
        target: &str,
        query: &ReadQuery,
        rows: Vec<OutboxRow>,
    ) -> Result<Vec<OutboxRow>, StoreError> {
        let replication = &self.inner.replication;
        if replication.source.is_none() {
            return Ok(rows);
        }
        // The stream, how often its changes were dropped, and whether the relay is behind it.
        let state = {
            let mut open = replication.feeds.lock();
            open.asked = Some(Instant::now());
            let stream = open.stream;
            open.feeds.get_mut(target).map(|feed| {
                if query.all {
                    feed.fall_behind();
                }
                let behind = feed.read(&rows);
                (stream, feed.drops(), behind)
            })
        };
        let Some((stream, drops, behind)) = state else {
            if rows.is_empty() {
                self.open_stream().await;
            }
            return Ok(rows);
        };
        if !behind || !rows.is_empty() {
            return Ok(rows);
        }
        let snapshot = self.snapshot().await?;
        let rows = select(self, target, query).await?;
        if rows.is_empty() {
            let mut open = replication.feeds.lock();
            if open.stream == stream
                && let Some(feed) = open.feeds.get_mut(target)
                && feed.drops() == drops
            {
                feed.catch_up(snapshot);
            }
        }
        Ok(rows)
    }

    async fn snapshot(&self) -> Result<Snapshot, StoreError> {
        let sql = "SELECT pg_current_snapshot()::text AS snapshot, (pg_current_wal_insert_lsn() - '0/0')::bigint AS lsn";
        let found = self.fetch_one(SNAPSHOT, self.sql(sql, vec![]), |row| {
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

    /// Opens a stream in the background, unless one is open or has just ended.
    async fn open_stream(&self) {
        let replication = &self.inner.replication;
        let Some(source) = replication
            .source
            .as_ref()
            .filter(|_| !replication.has_stream())
        else {
            return;
        };
        let outboxes = match self.publications().await {
            Ok(outboxes) => outboxes,
            Err(error) => {
                // The cause has the statement that an operator can run.
                match std::error::Error::source(&error) {
                    Some(cause) => stream::warn(&format!("{error}: {cause}")),
                    None => stream::warn(&error),
                }
                replication.feeds.lock().failures += 1;
                Vec::new()
            }
        };
        let (source, feeds) = (source.clone(), Arc::clone(&replication.feeds));
        let wake = self.inner.notifier.waker();
        let task = tokio::spawn(async move {
            if !outboxes.is_empty() {
                stream::follow(&source, &outboxes, &feeds, &wake).await;
            }
        });
        replication.started(task);
    }

    /// The publication of each outbox, named after the table's id, which no other table has. Creates those that are missing.
    async fn publications(&self) -> Result<Vec<Outbox>, StoreError> {
        let mut outboxes = Vec::new();
        for (target, table) in self.tables().outboxes() {
            let sql = "SELECT t.id, EXISTS(SELECT FROM pg_publication WHERE pubname = 'outbox_' || t.id)::int AS published \
                       FROM (SELECT to_regclass(?)::oid::bigint AS id) AS t WHERE t.id IS NOT NULL";
            let found = self.sql(sql, vec![table.to_string().into()]);
            let found = self.fetch_one(PREPARE, found, |row| {
                Ok((row.get::<i64>("id")?, row.get::<bool>("published")?))
            });
            let Some((id, exists)) = found.await? else {
                continue;
            };
            let publication = format!("outbox_{id}");
            if !exists {
                let create = format!(
                    "CREATE PUBLICATION {publication} FOR TABLE {table} WITH (publish = 'insert')"
                );
                let created = self.execute(PREPARE, self.sql(&create, vec![])).await;
                created.map_err(|error| {
                    let message = format!("{error}; a role that may do so can run: {create}");
                    refused(error.kind(), PREPARE, message)
                })?;
            }
            outboxes.push(Outbox {
                id: u32::try_from(id).unwrap_or_default(),
                target: target.to_owned(),
                publication,
            });
        }
        Ok(outboxes)
    }
}
