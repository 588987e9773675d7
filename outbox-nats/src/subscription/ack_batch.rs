//! Sends the acknowledgements of one durable together, and lets the server confirm only the last one.
//!
//! A durable works through its acknowledgements in their order (`processInboundAcks` in the server's `consumer.go`). So on one
//! connection, the confirmation of the last one covers the earlier ones.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_nats::Subject;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use crate::{api::Api, connection::NatsRequestError};

pub(super) const ACK: Bytes = Bytes::from_static(b"+ACK");
/// How long an acknowledgement waits for those of other messages in flight.
const LINGER: Duration = Duration::from_millis(10);

/// The acknowledgements that wait to be sent.
pub(super) struct AckBatch {
    api: Api,
    waiting: Mutex<Vec<WaitingAck>>,
    /// The deliveries that can still join.
    expected: AtomicUsize,
    is_complete: Notify,
}

struct WaitingAck {
    reply: Subject,
    result: oneshot::Sender<Result<(), NatsRequestError>>,
}

/// The right of one delivery to join a batch. A batch does not wait after the last ticket is used or dropped.
pub(super) struct AckTicket {
    batch: Arc<AckBatch>,
    is_used: AtomicBool,
}

impl AckBatch {
    pub(super) fn new(api: Api) -> Arc<Self> {
        Arc::new(Self {
            api,
            waiting: Mutex::default(),
            expected: AtomicUsize::new(0),
            is_complete: Notify::new(),
        })
    }

    pub(super) fn ticket(self: &Arc<Self>) -> AckTicket {
        self.expected.fetch_add(1, Ordering::Relaxed);
        AckTicket {
            batch: Arc::clone(self),
            is_used: AtomicBool::new(false),
        }
    }

    async fn flush(self: Arc<Self>) {
        let _ = timeout(LINGER, self.is_complete.notified()).await;
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let result = self.send(&waiting).await;
        for ack in waiting {
            let _ = ack.result.send(result.clone());
        }
    }

    async fn send(&self, acks: &[WaitingAck]) -> Result<(), NatsRequestError> {
        let Some((last, earlier)) = acks.split_last() else {
            return Ok(());
        };
        let connection = self
            .api
            .client
            .current()
            .ok_or(NatsRequestError::Disconnected)?;
        for ack in earlier {
            connection
                .publish(ack.reply.clone(), None, ACK, self.api.timeout)
                .await?;
        }
        connection
            .request(last.reply.clone(), None, ACK, self.api.timeout)
            .await
            .map(drop)
    }
}

impl AckTicket {
    /// Acknowledges the message, and waits for the confirmation of its batch.
    pub(super) async fn ack(&self, reply: &Subject) -> Result<(), NatsRequestError> {
        let (result, confirmed) = oneshot::channel();
        let is_first = {
            let mut waiting = self.batch.waiting.lock();
            waiting.push(WaitingAck {
                reply: reply.clone(),
                result,
            });
            waiting.len() == 1
        };
        self.give_up();
        if is_first {
            // The other acknowledgements must not depend on a future that its caller can drop.
            tokio::spawn(Arc::clone(&self.batch).flush());
        }
        match confirmed.await {
            // A single request waits for the next connection.
            Ok(Err(NatsRequestError::Disconnected)) | Err(_) => {
                self.batch.api.settle(reply, ACK).await
            }
            Ok(result) => result,
        }
    }

    fn give_up(&self) {
        if !self.is_used.swap(true, Ordering::Relaxed)
            && self.batch.expected.fetch_sub(1, Ordering::Relaxed) == 1
        {
            self.batch.is_complete.notify_one();
        }
    }
}

impl Drop for AckTicket {
    fn drop(&mut self) {
        self.give_up();
    }
}
