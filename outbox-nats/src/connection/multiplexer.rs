//! Passes each reply that arrives on a connection to the request that waits for it.
//!
//! All requests of a connection share one subscription for their replies. The last token of a reply's subject
//! identifies the request. A request stays open until its reply arrives, its deadline passes, the connection ends, the
//! server denies its subject, or its [`PendingRequest`] is dropped.
//!
//! async-nats has a multiplexer too, but with that one the relay is a tenth slower.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use async_nats::Subject;
use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The reply to a request. No caller needs the reply's headers.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) payload: Bytes,
}

/// The reason why a request has got no reply.
#[derive(Debug, Clone)]
pub(crate) enum NatsRequestError {
    /// The connection is down, or went down while waiting.
    Disconnected,
    TimedOut,
    /// The server has no subscriber for the request's subject.
    NoResponders,
    /// The server has denied a permission that the request needs. The value is the server's error text.
    Denied(Arc<str>),
    /// async-nats has refused to send the request, for the given reason.
    Invalid(String),
}

impl fmt::Display for NatsRequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disconnected => "the connection to NATS is down",
            Self::TimedOut => "no answer in time",
            Self::NoResponders => "no responders",
            Self::Denied(text) => text,
            Self::Invalid(why) => why,
        })
    }
}

impl std::error::Error for NatsRequestError {}

/// The open requests of one connection.
#[derive(Debug, Default)]
pub(crate) struct ReplyMultiplexer {
    table: Mutex<RequestTable>,
}

#[derive(Debug, Default)]
struct RequestTable {
    slots: Vec<RequestSlot>,
    /// The indices of the slots without a request.
    free: Vec<usize>,
    /// The error for all new requests. It is set when the connection can receive no more replies.
    closed: Option<NatsRequestError>,
}

#[derive(Debug, Default)]
struct RequestSlot {
    /// The count of requests that have used this slot. Each reply subject contains the generation of its request. So a
    /// late reply to an earlier request is recognised, and does not reach the slot's current request.
    generation: u32,
    request: Option<OpenRequest>,
}

#[derive(Debug)]
struct OpenRequest {
    subject: Subject,
    deadline: Instant,
    sender: oneshot::Sender<Result<Reply, NatsRequestError>>,
}

/// The identity of a request. In hexadecimal, it is the last token of the request's reply subject.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestId {
    index: usize,
    generation: u32,
}

impl RequestId {
    fn parse(token: &str) -> Option<Self> {
        let bits = u64::from_str_radix(token, 16).ok()?;
        Some(Self {
            index: usize::try_from(bits & 0xffff_ffff).ok()?,
            generation: u32::try_from(bits >> 32).ok()?,
        })
    }
}

impl fmt::LowerHex for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let high = u64::from(self.generation) << 32;
        let low = self.index as u64 & 0xffff_ffff;
        fmt::LowerHex::fmt(&(high | low), f)
    }
}

impl ReplyMultiplexer {
    /// Registers a request before it is sent, and returns the handle that waits for its reply.
    pub(crate) fn register(
        self: &Arc<Self>,
        subject: Subject,
        timeout: Duration,
    ) -> Result<PendingRequest, NatsRequestError> {
        let mut table = self.lock();
        if let Some(error) = &table.closed {
            return Err(error.clone());
        }
        let (sender, receiver) = oneshot::channel();
        let id = table.insert(OpenRequest {
            subject,
            deadline: Instant::now() + timeout,
            sender,
        });
        drop(table);
        Ok(PendingRequest {
            multiplexer: self.clone(),
            id,
            state: ReplyState::Awaited(receiver),
        })
    }

    /// Passes a reply to the caller that waits for it. `token` is the last token of the reply's subject.
    pub(crate) fn resolve(&self, token: &str, result: Result<Reply, NatsRequestError>) {
        let Some(id) = RequestId::parse(token) else {
            return;
        };
        if let Some(request) = self.remove(id) {
            let _ = request.sender.send(result);
        }
    }

    /// Fails all open requests to a subject for which the server has denied the permission.
    pub(crate) fn deny(&self, subject: &str, text: &Arc<str>) {
        self.fail_where(
            |request| super::violation::without_domain(&request.subject) == subject,
            &NatsRequestError::Denied(text.clone()),
        );
    }

    /// Fails all open requests whose deadline has passed.
    pub(crate) fn expire(&self, now: Instant) {
        self.fail_where(
            |request| request.deadline <= now,
            &NatsRequestError::TimedOut,
        );
    }

    /// Fails all open requests, and makes each later registration fail at once.
    pub(crate) fn close(&self, error: &NatsRequestError) {
        self.lock().closed.get_or_insert(error.clone());
        self.fail_where(|_| true, error);
    }

    fn fail_where(&self, is_affected: impl Fn(&OpenRequest) -> bool, error: &NatsRequestError) {
        let mut table = self.lock();
        let RequestTable { slots, free, .. } = &mut *table;
        for (index, slot) in slots.iter_mut().enumerate() {
            if let Some(request) = slot.request.take_if(|request| is_affected(request)) {
                free.push(index);
                let _ = request.sender.send(Err(error.clone()));
            }
        }
    }

    fn remove(&self, id: RequestId) -> Option<OpenRequest> {
        let mut table = self.lock();
        let slot = table
            .slots
            .get_mut(id.index)
            .filter(|slot| slot.generation == id.generation)?;
        let request = slot.request.take()?;
        table.free.push(id.index);
        Some(request)
    }

    fn lock(&self) -> MutexGuard<'_, RequestTable> {
        self.table.lock()
    }
}

impl RequestTable {
    /// Stores a request in a free slot, or in a new slot if none is free.
    fn insert(&mut self, request: OpenRequest) -> RequestId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(RequestSlot::default());
            self.slots.len() - 1
        });
        let generation = match self.slots.get_mut(index) {
            Some(slot) => {
                slot.generation = slot.generation.wrapping_add(1);
                slot.request = Some(request);
                slot.generation
            }
            None => 0,
        };
        RequestId { index, generation }
    }
}

/// The caller's handle of an open request. Dropping the handle frees the request's slot.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    multiplexer: Arc<ReplyMultiplexer>,
    pub(super) id: RequestId,
    state: ReplyState,
}

#[derive(Debug)]
enum ReplyState {
    /// The result has not been received from the multiplexer yet.
    Awaited(oneshot::Receiver<Result<Reply, NatsRequestError>>),
    /// The result came while the request was still being sent, and is kept for [`PendingRequest::reply`].
    Buffered(Result<Reply, NatsRequestError>),
    /// The caller has taken the result.
    Taken,
}

impl PendingRequest {
    /// Waits for the reply. After one call has returned, further calls return `Disconnected`.
    pub(crate) async fn reply(&mut self) -> Result<Reply, NatsRequestError> {
        let reply = match &mut self.state {
            ReplyState::Awaited(receiver) => receiver
                .await
                .unwrap_or(Err(NatsRequestError::Disconnected)),
            ReplyState::Buffered(reply) => {
                std::mem::replace(reply, Err(NatsRequestError::Disconnected))
            }
            ReplyState::Taken => Err(NatsRequestError::Disconnected),
        };
        self.state = ReplyState::Taken;
        reply
    }

    /// Polls for the request's result, and keeps the result for [`reply`](Self::reply).
    pub(super) fn poll_buffer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let ReplyState::Awaited(receiver) = &mut self.state {
            let reply = ready!(receiver.poll_unpin(cx));
            self.state = ReplyState::Buffered(reply.unwrap_or(Err(NatsRequestError::Disconnected)));
        }
        Poll::Ready(())
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if matches!(self.state, ReplyState::Awaited(_)) {
            drop(self.multiplexer.remove(self.id));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn reply() -> Result<Reply, NatsRequestError> {
        Ok(Reply {
            payload: Bytes::new(),
        })
    }

    fn open_requests(multiplexer: &ReplyMultiplexer) -> usize {
        multiplexer
            .lock()
            .slots
            .iter()
            .filter(|slot| slot.request.is_some())
            .count()
    }

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_reply_reaches_its_call_once() {
        let multiplexer = Arc::new(ReplyMultiplexer::default());
        let mut first = multiplexer.register("a".into(), LONG).unwrap();
        let token = format!("{:x}", first.id);
        multiplexer.resolve(&token, reply());
        assert!(first.reply().await.is_ok());
        let mut second = multiplexer.register("a".into(), LONG).unwrap();
        // A late second reply to the first request must not reach the second request, which has the same slot.
        multiplexer.resolve(&token, reply());
        assert!(
            tokio::time::timeout(Duration::from_millis(5), second.reply())
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn nothing_leaks() {
        let multiplexer = Arc::new(ReplyMultiplexer::default());
        let dropped = multiplexer.register("a".into(), LONG).unwrap();
        drop(dropped);
        let mut expired = multiplexer.register("b".into(), Duration::ZERO).unwrap();
        let mut denied = multiplexer.register("c".into(), LONG).unwrap();
        let mut closed = multiplexer.register("d".into(), LONG).unwrap();
        multiplexer.expire(Instant::now());
        multiplexer.deny("c", &"no".into());
        multiplexer.close(&NatsRequestError::Disconnected);
        assert_matches!(expired.reply().await, Err(NatsRequestError::TimedOut));
        assert_matches!(denied.reply().await, Err(NatsRequestError::Denied(_)));
        assert_matches!(closed.reply().await, Err(NatsRequestError::Disconnected));
        assert_matches!(
            multiplexer.register("e".into(), LONG),
            Err(NatsRequestError::Disconnected)
        );
        assert_eq!(open_requests(&multiplexer), 0);
        let slots = multiplexer.lock();
        assert_eq!(slots.slots.len(), slots.free.len());
    }
}
