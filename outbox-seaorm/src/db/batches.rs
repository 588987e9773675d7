//! Requests that are answered together, since each answer needs a commit.

use std::{future::Future, panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};

/// A request, and where its answer goes.
type Request<T, R> = (T, oneshot::Sender<R>);

/// The pause after an answer.
#[derive(Clone, Copy)]
enum Pause {
    Fixed(Duration),
    /// The rest of the interval that this function gives for the answer's number of requests.
    Paced(fn(usize) -> Duration),
}

/// Collects the requests that arrive while others are being answered.
#[derive(Debug)]
pub(crate) struct Batches<T, R>(mpsc::UnboundedSender<Request<T, R>>);

impl<T, R> Clone for Batches<T, R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Send + 'static, R: Send + 'static> Batches<T, R> {
    /// Answers up to `limit` requests at a time with `answer`, with a pause in between in which more of them arrive. Ends
    /// when the last clone is dropped.
    pub(crate) fn new<F>(
        limit: usize,
        pause: Duration,
        answer: impl FnMut(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send,
    {
        Self::start(limit, Pause::Fixed(pause), answer)
    }

    /// The same, with `interval` between the start of an answer and the start of the next one. It gets the answer's number of requests.
    pub(crate) fn paced<F>(
        limit: usize,
        interval: fn(usize) -> Duration,
        answer: impl FnMut(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send,
    {
        Self::start(limit, Pause::Paced(interval), answer)
    }

    fn start<F>(
        limit: usize,
        pause: Pause,
        mut answer: impl FnMut(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send,
    {
        let (sender, mut requests) = mpsc::unbounded_channel::<Request<T, R>>();
        tokio::spawn(async move {
            let mut batch = Vec::new();
            while requests.recv_many(&mut batch, limit).await > 0 {
                let (items, answers): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
                let began = Instant::now();
                let count = items.len();
                // After a panic of the driver nobody gets an answer, and the next requests are answered again.
                let Ok(results) = AssertUnwindSafe(answer(items)).catch_unwind().await else {
                    continue;
                };
                for (to, result) in answers.into_iter().zip(results) {
                    let _ = to.send(result);
                }
                let pause = match pause {
                    Pause::Fixed(pause) => pause,
                    Pause::Paced(interval) => interval(count).saturating_sub(began.elapsed()),
                };
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        });
        Self(sender)
    }

    /// The answer; `None` if there is none: the runtime has ended, or the driver panicked.
    pub(crate) async fn ask(&self, item: T) -> Option<R> {
        let (to, answer) = oneshot::channel();
        self.0.send((item, to)).ok()?;
        answer.await.ok()
    }
}
