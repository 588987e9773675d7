//! The statements of a handler without a queue and without a runtime. They show the limit of a consumer.

use std::time::Duration;

use outbox::{Bus, SeaOrm};
use outbox_core::store::{InboxStore, InboxWriter, MessageKey};
use sea_orm::{DatabaseConnection, TransactionTrait};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    Outcome,
    handling::{Handled, insert_effect},
};

/// The statements around each `INSERT`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Limit {
    Autocommit,
    Transaction,
    /// The inbox's statements, with this many messages per transaction.
    Inbox(usize),
}

impl Limit {
    /// Runs `workers` loops for `duration`. Returns the number of inserted rows, and their number per second.
    pub(crate) async fn run(
        self,
        db: &DatabaseConnection,
        workers: u32,
        duration: Duration,
    ) -> Outcome<(usize, f64)> {
        let bus = Bus::new("shop", db.clone());
        let (handled, stop) = (Handled::default(), CancellationToken::new());
        let mut loops = JoinSet::new();
        for _ in 0..workers {
            let (db, store) = (db.clone(), bus.store().clone());
            let (handled, stop) = (handled.clone(), stop.clone());
            loops.spawn(async move {
                while !stop.is_cancelled() {
                    self.commit_once(&db, &store, &handled).await?;
                }
                Outcome::Ok(())
            });
        }
        let rate = tokio::select! {
            rate = handled.rate(usize::MAX, duration) => rate,
            ended = loops.join_next() => return Err(format!("a loop has ended: {ended:?}").into()),
        };
        stop.cancel();
        for ended in loops.join_all().await {
            ended?;
        }
        Ok((handled.count(), rate))
    }

    async fn commit_once(
        self,
        db: &DatabaseConnection,
        store: &SeaOrm,
        handled: &Handled,
    ) -> Outcome {
        match self {
            Self::Autocommit => insert_effect(db).await?,
            Self::Transaction => {
                let tx = db.begin().await?;
                insert_effect(&tx).await?;
                tx.commit().await?;
            }
            Self::Inbox(messages) => {
                let writer = InboxWriter::new("limit");
                let key = |_| MessageKey::new(Uuid::now_v7(), "bench", "bench", b"{}");
                let keys: Vec<_> = (0..messages).map(key).collect();
                let (tx, _) = match messages {
                    1 => store.begin_recorded(&writer, &keys).await?,
                    _ => store.begin_shared(&writer, &keys).await?,
                };
                for _ in 1..messages {
                    insert_effect(&tx).await?;
                    handled.add(1);
                    store.checkpoint(&tx, &writer, None, None).await?;
                }
                insert_effect(&tx).await?;
                store.commit_recorded(tx, &writer).await?;
            }
        }
        handled.add(1);
        Ok(())
    }
}
