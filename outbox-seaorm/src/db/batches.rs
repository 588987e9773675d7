//! Collects concurrent requests into batches, so that the requests of a batch share one statement and one commit.

use std::{future::Future, panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};

use crate::task::spawn;

struct BatchRequest<T, R> {
    item: T,
    reply: oneshot::Sender<R>,
}

/// The pause after a batch, during which the next batch collects requests.
#[derive(Clone, Copy)]
enum BatchPause {
    Fixed(Duration),
    /// The function gets the size of the batch that has just run. It returns the least time from the start of that
    /// batch to the start of the next one. The pause is what remains of that time.
    Paced(fn(usize) -> Duration),
}

/// A handle to a task that answers requests in batches. Requests that arrive during one batch form the next batch.
#[derive(Debug)]
pub(crate) struct Batches<T, R>(mpsc::UnboundedSender<BatchRequest<T, R>>);

impl<T, R> Clone for Batches<T, R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Send + 'static, R: Send + 'static> Batches<T, R> {
    /// Starts a task that passes up to `limit` requests at a time to `answer`, and sleeps for `pause` after each batch.
    /// `answer` returns one result per request, in their order. The task ends when the last handle is dropped.
    pub(crate) fn new<F>(
        limit: usize,
        pause: Duration,
        answer: impl FnMut(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send,
    {
        Self::start(limit, BatchPause::Fixed(pause), answer)
    }

    /// Starts a task as [`new`](Self::new) does, with a pause that depends on the load. `interval` gets the size of a batch,
    /// and returns the least time from the start of that batch to the start of the next one. The requests that already
    /// wait count towards that size if they shorten the interval.
    pub(crate) fn paced<F>(
        limit: usize,
        interval: fn(usize) -> Duration,
        answer: impl FnMut(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send,
    {
        Self::start(limit, BatchPause::Paced(interval), answer)
    }

    fn start<F>(
        limit: usize,
        pause: BatchPause,
        mut answer: impl FnMut(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send,
    {
        let (sender, mut requests) = mpsc::unbounded_channel::<BatchRequest<T, R>>();
        spawn(async move {
            let mut batch = Vec::new();
            while requests.recv_many(&mut batch, limit).await > 0 {
                let (items, replies): (Vec<_>, Vec<_>) = batch
                    .drain(..)
                    .map(|request| (request.item, request.reply))
                    .unzip();
                let began = Instant::now();
                let count = items.len();
                // If the database driver panics, this batch gets no answers. The task survives, so that later batches
                // get theirs.
                let Ok(results) = AssertUnwindSafe(answer(items)).catch_unwind().await else {
                    continue;
                };
                for (reply, result) in replies.into_iter().zip(results) {
                    let _ = reply.send(result);
                }
                let pause = match pause {
                    BatchPause::Fixed(pause) => pause,
                    BatchPause::Paced(interval) => {
                        // A backlog can arrive as a small batch and a large rest, which must not wait for more requests.
                        let with_waiting = count + requests.len();
                        let shorter = interval(count).min(interval(with_waiting));
                        shorter.saturating_sub(began.elapsed())
                    }
                };
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        });
        Self(sender)
    }

    /// Submits a request, and waits for its answer. Returns `None` if the tokio runtime has ended, or the driver has panicked.
    pub(crate) async fn ask(&self, item: T) -> Option<R> {
        let (reply, answer) = oneshot::channel();
        self.0.send(BatchRequest { item, reply }).ok()?;
        answer.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{future::ready, time::Duration};

    use futures_util::future::join_all;
    use tokio::time::timeout;

    use super::Batches;

    #[tokio::test]
    async fn the_rest_of_a_backlog_follows_without_a_pause() {
        const BACKLOG: usize = 4;
        let interval = |requests| match requests {
            BACKLOG.. => Duration::ZERO,
            _ => Duration::from_secs(3600),
        };
        let batches = Batches::paced(BACKLOG / 2, interval, ready);

        let answers = join_all((0..BACKLOG).map(|request| batches.ask(request)));
        let answers = timeout(Duration::from_secs(30), answers).await;

        assert_eq!(answers.unwrap(), [Some(0), Some(1), Some(2), Some(3)]);
    }
}
