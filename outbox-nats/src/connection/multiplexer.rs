//! The reply multiplexer: passes each reply of a connection to its request.
//!
//! All requests of a connection share one inbox subscription; the last token of the reply subject
//! says whose reply it is. An entry lives until its reply, its time-out, the end of the connection,
//! a refusal of its subject, or the drop of its [`PendingRequest`], whichever comes first.
//!
//! With the requests of async-nats, the relay is a tenth slower.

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

/// A reply, reduced to what is needed.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) payload: Bytes,
}

/// Why there is no reply.
#[derive(Debug, Clone)]
pub(crate) enum NatsRequestError {
    /// The connection is down, or went down while waiting.
    Disconnected,
    TimedOut,
    /// Nobody listens on the subject.
    NoResponders,
    /// The server refused the subject; its text.
    Denied(Arc<str>),
    /// The client refused to send it; why.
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

#[derive(Debug, Default)]
pub(crate) struct ReplyMultiplexer {
    slots: Mutex<RequestTable>,
}

#[derive(Debug, Default)]
struct RequestTable {
    slots: Vec<RequestSlot>,
    free: Vec<usize>,
    /// Set once nothing can be answered any more.
    closed: Option<NatsRequestError>,
}

#[derive(Debug, Default)]
struct RequestSlot {
    /// Counts the uses of this slot, so that a late reply never reaches a later call.
    generation: u32,
    call: Option<OpenRequest>,
}

#[derive(Debug)]
struct OpenRequest {
    subject: Subject,
    deadline: Instant,
    sender: oneshot::Sender<Result<Reply, NatsRequestError>>,
}

impl ReplyMultiplexer {
    /// Registers a call; returns the request to wait with and the token of the reply subject.
    pub(crate) fn register(
        self: &Arc<Self>,
        subject: Subject,
        timeout: Duration,
    ) -> Result<(PendingRequest, u64), NatsRequestError> {
        let mut slots = self.lock();
        if let Some(error) = &slots.closed {
            return Err(error.clone());
        }
        let (sender, receiver) = oneshot::channel();
        let index = slots.free.pop().unwrap_or_else(|| {
            slots.slots.push(RequestSlot::default());
            slots.slots.len() - 1
        });
        let deadline = Instant::now() + timeout;
        let generation = match slots.slots.get_mut(index) {
            Some(slot) => {
                slot.generation = slot.generation.wrapping_add(1);
                slot.call = Some(OpenRequest {
                    subject,
                    deadline,
                    sender,
                });
                slot.generation
            }
            None => 0,
        };
        drop(slots);
        let request = PendingRequest {
            multiplexer: self.clone(),
            index,
            generation,
            waiting: ReplyState::For(receiver),
        };
        Ok((request, token(index, generation)))
    }

    /// Passes a reply to the caller that waits for it.
    pub(crate) fn resolve(&self, token: &str, result: Result<Reply, NatsRequestError>) {
        let Some((index, generation)) = parse(token) else {
            return;
        };
        if let Some(call) = self.take(index, generation) {
            let _ = call.sender.send(result);
        }
    }

    /// Ends all calls to a subject that the server refused.
    pub(crate) fn deny(&self, subject: &str, text: &Arc<str>) {
        self.end(
            |call| call.subject.as_str() == subject,
            &NatsRequestError::Denied(text.clone()),
        );
    }

    /// Ends all calls whose time is over.
    pub(crate) fn expire(&self, now: Instant) {
        self.end(|call| call.deadline <= now, &NatsRequestError::TimedOut);
    }

    /// Ends all calls, and every later one at once.
    pub(crate) fn close(&self, error: &NatsRequestError) {
        self.lock().closed.get_or_insert(error.clone());
        self.end(|_| true, error);
    }

    fn end(&self, over: impl Fn(&OpenRequest) -> bool, error: &NatsRequestError) {
        let mut slots = self.lock();
        let RequestTable { slots, free, .. } = &mut *slots;
        for (index, slot) in slots.iter_mut().enumerate() {
            if slot.call.as_ref().is_some_and(&over)
                && let Some(call) = slot.call.take()
            {
                free.push(index);
                let _ = call.sender.send(Err(error.clone()));
            }
        }
    }

    fn take(&self, index: usize, generation: u32) -> Option<OpenRequest> {
        let mut slots = self.lock();
        let slot = slots
            .slots
            .get_mut(index)
            .filter(|slot| slot.generation == generation)?;
        let call = slot.call.take()?;
        slots.free.push(index);
        Some(call)
    }

    fn lock(&self) -> MutexGuard<'_, RequestTable> {
        self.slots.lock()
    }
}

/// Waits for the reply of one call; dropping it forgets the call.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    multiplexer: Arc<ReplyMultiplexer>,
    index: usize,
    generation: u32,
    waiting: ReplyState,
}

#[derive(Debug)]
enum ReplyState {
    For(oneshot::Receiver<Result<Reply, NatsRequestError>>),
    /// It came before anybody asked.
    Early(Result<Reply, NatsRequestError>),
    Over,
}

impl PendingRequest {
    /// The reply. Not to be awaited again after it resolved.
    pub(crate) async fn reply(&mut self) -> Result<Reply, NatsRequestError> {
        let reply = match &mut self.waiting {
            ReplyState::For(receiver) => receiver
                .await
                .unwrap_or(Err(NatsRequestError::Disconnected)),
            ReplyState::Early(reply) => {
                std::mem::replace(reply, Err(NatsRequestError::Disconnected))
            }
            ReplyState::Over => Err(NatsRequestError::Disconnected),
        };
        self.waiting = ReplyState::Over;
        reply
    }

    /// Waits until the reply is there, and leaves it there.
    pub(super) fn poll_early(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let ReplyState::For(receiver) = &mut self.waiting {
            let reply = ready!(receiver.poll_unpin(cx));
            self.waiting = ReplyState::Early(reply.unwrap_or(Err(NatsRequestError::Disconnected)));
        }
        Poll::Ready(())
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if matches!(self.waiting, ReplyState::For(_)) {
            drop(self.multiplexer.take(self.index, self.generation));
        }
    }
}

fn token(index: usize, generation: u32) -> u64 {
    (u64::from(generation) << 32) | (index as u64 & 0xffff_ffff)
}

fn parse(token: &str) -> Option<(usize, u32)> {
    let token = u64::from_str_radix(token, 16).ok()?;
    Some((
        usize::try_from(token & 0xffff_ffff).ok()?,
        u32::try_from(token >> 32).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply() -> Result<Reply, NatsRequestError> {
        Ok(Reply {
            payload: Bytes::new(),
        })
    }

    fn waiting(multiplexer: &ReplyMultiplexer) -> usize {
        multiplexer
            .lock()
            .slots
            .iter()
            .filter(|slot| slot.call.is_some())
            .count()
    }

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_reply_reaches_its_call_once() {
        let multiplexer = Arc::new(ReplyMultiplexer::default());
        let (mut first, token) = multiplexer.register("a".into(), LONG).unwrap();
        let token = format!("{token:x}");
        multiplexer.resolve(&token, reply());
        assert!(first.reply().await.is_ok());
        let (mut second, _) = multiplexer.register("a".into(), LONG).unwrap();
        // A late second reply to the first call, whose slot is used again.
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
        let (dropped, _) = multiplexer.register("a".into(), LONG).unwrap();
        drop(dropped);
        let (mut expired, _) = multiplexer.register("b".into(), Duration::ZERO).unwrap();
        let (mut denied, _) = multiplexer.register("c".into(), LONG).unwrap();
        let (mut closed, _) = multiplexer.register("d".into(), LONG).unwrap();
        multiplexer.expire(Instant::now());
        multiplexer.deny("c", &"no".into());
        multiplexer.close(&NatsRequestError::Disconnected);
        assert!(matches!(
            expired.reply().await,
            Err(NatsRequestError::TimedOut)
        ));
        assert!(matches!(
            denied.reply().await,
            Err(NatsRequestError::Denied(_))
        ));
        assert!(matches!(
            closed.reply().await,
            Err(NatsRequestError::Disconnected)
        ));
        assert!(matches!(
            multiplexer.register("e".into(), LONG),
            Err(NatsRequestError::Disconnected)
        ));
        assert_eq!(waiting(&multiplexer), 0);
        let slots = multiplexer.lock();
        assert_eq!(slots.slots.len(), slots.free.len());
    }
}
