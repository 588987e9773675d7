//! A consumer, which has a durable in each of its streams.
//!
//! `plan` chooses the streams, and `reader` opens their durables. A stream that cannot be opened is a problem, and the others are
//! read. When `watch` finds that the plan is out of date, the next pull fails, and the caller subscribes again.

mod new_streams;
mod plan;
mod problems;
mod pulls;
mod reader;
mod unsubscribe;
mod watch;

use std::{fmt, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use outbox_core::broker::{
    BrokerError, BrokerErrorKind, ConsumerBacklog, StreamPosition, Subscription, WireMessage,
    async_trait,
};
use tokio::{sync::Mutex, task::JoinSet, time::timeout};

use self::{
    new_streams::NewStreams,
    problems::{ProblemTopic, StreamProblems},
    pulls::{Deliveries, Pulls, SharedSubscription},
    watch::PlanWatch,
};
use crate::{
    stream::locate::no_stream,
    subscription::{BacklogQuery, ResubscribeSignal, StreamSubscription},
    text::chain,
};

pub(crate) use self::reader::ConsumerReader;

/// How long several streams have to deliver the messages that wait in them.
const ROUND_TRIP: Duration = Duration::from_millis(3);
/// How long closing waits for the position of an instance.
const LAST_POSITION: Duration = Duration::from_millis(500);

/// The deliveries of one consumer, from all its streams.
///
/// If you drop it without [`close`](Subscription::close), messages that have arrived are delivered again after the ack wait.
pub(crate) struct JetStreamSubscription {
    streams: Vec<SharedSubscription>,
    /// One per stream.
    queries: Vec<BacklogQuery>,
    /// Not used for a single stream.
    pulls: Pulls,
    problems: StreamProblems,
    /// Ends the watch when it is dropped.
    watch: Arc<JoinSet<()>>,
    /// Why a stream is not among `streams`.
    unopened: Option<BrokerError>,
    new_streams: Option<Arc<NewStreams>>,
    /// It is one of the results of `take_streams`.
    is_merged: bool,
}

impl JetStreamSubscription {
    /// Opens the durables. Fails if none can be opened, or if a setting is wrong at the consumer's first start in this process.
    pub(crate) async fn open(reader: ConsumerReader) -> Result<Box<dyn Subscription>, BrokerError> {
        let (name, consumer) = (reader.name(), reader.spec.name.clone());
        let is_running = !reader.positions.streams_of(&name).is_empty();
        let mut plan = Box::pin(reader.plan()).await?;
        let (resubscribe, to_open) = (
            ResubscribeSignal::default(),
            std::mem::take(&mut plan.to_open),
        );
        let in_parts = to_open.iter().map(|planned| &planned.stream);
        let known = in_parts.chain(&plan.obsolete).cloned().collect();
        let opening: Vec<_> = to_open
            .iter()
            .map(|planned| Box::pin(reader.open(planned, &resubscribe)))
            .collect();
        let opened = join_all(opening).await;
        let (mut streams, mut failed, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        for (planned, opened) in to_open.into_iter().zip(opened) {
            match opened {
                Ok(stream) => streams.extend(stream),
                Err(error) if error.kind() == BrokerErrorKind::PositionLost => return Err(error),
                Err(error) if error.kind() != BrokerErrorKind::Unavailable && !is_running => {
                    return Err(error);
                }
                Err(error) => {
                    failed.push(planned);
                    errors.push(error);
                }
            }
        }
        if streams.is_empty() || plan.located.streams.is_empty() && !is_running {
            let subject = reader.subjects().into_iter().next().unwrap_or_default();
            return Err(errors
                .pop()
                .unwrap_or_else(|| no_stream(&reader.provision.streams, &subject)));
        }
        let problems = StreamProblems::default();
        for (planned, error) in failed.iter().zip(&errors) {
            problems.set(
                &consumer,
                ProblemTopic::Stream(planned.stream.clone()),
                Some(chain(error)),
            );
        }
        if failed.is_empty() {
            for stream in &plan.obsolete {
                reader.positions.forget(stream, &name);
                if let Err(error) = reader.api.delete_consumer(stream, &name).await {
                    tracing::warn!(
                        "consumer `{name}` of stream `{stream}` is no longer needed, but cannot be deleted: {error}"
                    );
                }
            }
        }
        let new_streams = NewStreams::of(&reader, &plan.located, &resubscribe);
        let watch = PlanWatch {
            known,
            reader,
            plan,
            failed,
            problems: problems.clone(),
            resubscribe,
        };
        watch.report_missing();
        let mut task = JoinSet::new();
        task.spawn(watch.run());
        Ok(Box::new(Self {
            problems,
            watch: Arc::new(task),
            unopened: errors.pop(),
            new_streams: new_streams.map(Arc::new),
            ..Self::of(streams)
        }))
    }

    /// Reads these durables, and looks for no others.
    pub(crate) fn of(streams: Vec<StreamSubscription>) -> Self {
        let queries: Vec<_> = streams
            .iter()
            .map(StreamSubscription::backlog_query)
            .collect();
        let ack_wait = queries.first().map(|query| query.durable.ack_wait);
        Self {
            pulls: Pulls::new(streams.len(), ack_wait.unwrap_or_default()),
            streams: streams
                .into_iter()
                .map(|it| Arc::new(Mutex::new(it)))
                .collect(),
            queries,
            problems: StreamProblems::default(),
            watch: Arc::default(),
            unopened: None,
            new_streams: None,
            is_merged: false,
        }
    }

    /// The messages of several streams that arrive `within` this time. Requests stay open at idle streams, since ending one takes
    /// longer than callers wait.
    async fn collect(
        &mut self,
        least: usize,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries, BrokerError> {
        let filled = timeout(within, self.pulls.fill(&self.streams, least, demand)).await;
        filled.unwrap_or(Ok(()))?;
        Ok(self.pulls.take(demand))
    }
}

#[async_trait]
impl Subscription for JetStreamSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Deliveries, BrokerError> {
        if let [stream] = self.streams.as_slice() {
            return stream.lock().await.pull(demand).await;
        }
        self.pulls.fill(&self.streams, 1, demand.max(1)).await?;
        Ok(self.pulls.take(demand.max(1)))
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries, BrokerError> {
        if let [stream] = self.streams.as_slice() {
            return stream.lock().await.pull_within(demand, within).await;
        }
        if within.is_zero() {
            return Ok(self.pulls.take(demand));
        }
        self.collect(1, demand.max(1), within).await
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Deliveries, BrokerError> {
        if let [stream] = self.streams.as_slice() {
            return stream.lock().await.pull_waiting(demand).await;
        }
        self.collect(demand, demand, ROUND_TRIP).await
    }

    /// One stream after the other.
    async fn backfill(
        &mut self,
        max: usize,
        in_order: bool,
    ) -> Result<Vec<(WireMessage, StreamPosition)>, BrokerError> {
        self.pulls.stop(self.streams.len()).await;
        for stream in &self.streams {
            let page = stream.lock().await.backfill(max, in_order).await?;
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }

    async fn close(&mut self) -> Deliveries {
        self.pulls.stop(self.streams.len()).await;
        let closing: Vec<_> = self.streams.iter().cloned().map(close).collect();
        let closed = join_all(closing).await;
        let mut rest = self.pulls.take(usize::MAX);
        rest.extend(closed.into_iter().flatten());
        // The server deletes the durable of an instance during a long pause. The next one starts at the last known position.
        let own = self
            .queries
            .iter()
            .filter(|it| it.durable.instance.is_some());
        let asking: Vec<_> = own.cloned().map(BacklogQuery::ask).collect();
        let _ = timeout(LAST_POSITION, join_all(asking)).await;
        rest
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        let backlog = sum(self.queries.clone(), self.problems.clone());
        let new_streams = self.new_streams.clone().filter(|_| self.is_merged);
        Box::pin(async move {
            if let Some(new_streams) = new_streams {
                Box::pin(new_streams.check()).await?;
            }
            backlog.await
        })
    }

    fn problem(&self) -> Option<String> {
        self.problems.text()
    }

    fn take_streams(&mut self) -> Result<Vec<Box<dyn Subscription>>, BrokerError> {
        if let Some(error) = self.unopened.take() {
            let message = "an ordered consumer waits until it can read all its streams";
            return Err(BrokerError::new(error.kind(), message).with_source(error));
        }
        let single = |(stream, query): (SharedSubscription, BacklogQuery)| Self {
            streams: vec![stream],
            pulls: Pulls::new(1, query.durable.ack_wait),
            queries: vec![query],
            problems: self.problems.clone(),
            watch: Arc::clone(&self.watch),
            unopened: None,
            new_streams: self.new_streams.clone(),
            is_merged: true,
        };
        let streams = self.streams.drain(..).zip(self.queries.drain(..));
        Ok(streams.map(|it| Box::new(single(it)) as _).collect())
    }
}

async fn close(stream: SharedSubscription) -> Deliveries {
    stream.lock().await.close().await
}

/// The backlog of the streams that answer. Fails if none does.
async fn sum(
    queries: Vec<BacklogQuery>,
    problems: StreamProblems,
) -> Result<ConsumerBacklog, BrokerError> {
    let asking: Vec<_> = queries.iter().cloned().map(BacklogQuery::ask).collect();
    let answers = join_all(asking).await;
    let none_answers = answers.iter().all(Result::is_err);
    let mut sum = ConsumerBacklog::default();
    for (query, answer) in queries.iter().zip(answers) {
        let error = match answer {
            Ok(backlog) => {
                sum.pending += backlog.pending;
                sum.ack_pending += backlog.ack_pending;
                sum.paused_for = sum.paused_for.max(backlog.paused_for);
                sum.needs_backfill |= backlog.needs_backfill;
                None
            }
            Err(error) if none_answers => return Err(error),
            Err(error) => {
                sum.needs_backfill |= query.needed_backfill();
                // The next pull returns the other errors.
                (error.kind() == BrokerErrorKind::Unavailable).then(|| chain(&error))
            }
        };
        let durable = &query.durable;
        problems.set(
            &durable.consumer,
            ProblemTopic::Stream(durable.stream.clone()),
            error,
        );
    }
    Ok(sum)
}

impl fmt::Debug for JetStreamSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let durables: Vec<_> = self
            .queries
            .iter()
            .map(|it| it.durable.to_string())
            .collect();
        f.debug_struct("JetStreamSubscription")
            .field("durables", &durables)
            .finish_non_exhaustive()
    }
}
