//! Subscribes a consumer to all its streams. The consumer has one durable in each stream. A durable is the server's
//! record of the consumer's filters and position.
//!
//! The module `plan` chooses the streams, and `reader` opens their durables. A stream that cannot be opened is reported
//! as a problem, while the other streams are read. When `watch` finds that the plan is out of date, the next pull
//! fails, and the caller subscribes again.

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
    reader::PlannedStream,
    watch::PlanWatch,
};
use crate::{
    stream::locate::no_stream,
    subscription::{BacklogQuery, ResubscribeSignal, StreamSubscription},
    text::chain,
};

pub(crate) use self::reader::ConsumerReader;

/// The time that `pull_waiting` gives several streams to deliver the messages that they already hold.
const ROUND_TRIP: Duration = Duration::from_millis(3);
/// The longest time that `close` waits to read the final positions from the server. Only a consumer on every instance
/// needs them.
const LAST_POSITION_TIMEOUT: Duration = Duration::from_millis(500);

/// The deliveries of one consumer, from all its streams.
///
/// If it is dropped without [`close`](Subscription::close), messages that have arrived are redelivered only after the
/// ack wait.
pub(crate) struct JetStreamSubscription {
    streams: Vec<SharedSubscription>,
    /// The backlog query of each stream, in the order of `streams`.
    queries: Vec<BacklogQuery>,
    /// The tasks that pull from several streams at once. A single stream is pulled directly.
    pulls: Pulls,
    problems: StreamProblems,
    /// The background task that checks whether the consumer's streams have changed: see [`PlanWatch`]. The task is
    /// aborted when the last subscription that refers to it is dropped.
    watch: Arc<JoinSet<()>>,
    /// The error of a stream that could not be opened, and is therefore missing from `streams`.
    open_error: Option<BrokerError>,
    new_streams: Option<Arc<NewStreams>>,
    /// `true` if `take_streams` has split this subscription off, for a single stream. An ordered consumer then merges
    /// its messages with those of the other streams, and `pending` also checks for new streams.
    is_split_off: bool,
}

impl JetStreamSubscription {
    /// Chooses the streams that the consumer reads, and opens the consumer's durable in each. Starts a background task
    /// that notices when these streams change.
    ///
    /// Fails if no durable can be opened, or with `PositionLost` if it is unknown where a durable has to continue. At
    /// the consumer's first subscription in this process, it also fails if any one stream has an error other than an
    /// outage. A wrong setting thus keeps the service from starting.
    pub(crate) async fn open(reader: ConsumerReader) -> Result<Box<dyn Subscription>, BrokerError> {
        let is_running = !reader.positions.streams_of(&reader.name()).is_empty();
        let mut plan = Box::pin(reader.plan()).await?;
        let resubscribe = ResubscribeSignal::default();
        let to_open = std::mem::take(&mut plan.to_open);
        let planned_streams = to_open.iter().map(|planned| &planned.stream);
        let known = planned_streams.chain(&plan.obsolete).cloned().collect();
        let opening: Vec<_> = to_open
            .iter()
            .map(|planned| Box::pin(reader.open(planned, &resubscribe)))
            .collect();
        let opened = join_all(opening).await;
        let mut streams = Vec::new();
        let mut failed = Vec::new();
        let mut errors = Vec::new();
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
        if streams.is_empty() || (plan.located.streams.is_empty() && !is_running) {
            let subject = reader.subjects().into_iter().next().unwrap_or_default();
            return Err(errors
                .pop()
                .unwrap_or_else(|| no_stream(&reader.provision.streams, &subject)));
        }
        let problems = report_failures(&reader.spec.name, &failed, &errors);
        if failed.is_empty() {
            reader.delete_durables(&plan.obsolete).await;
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
            open_error: errors.pop(),
            new_streams: new_streams.map(Arc::new),
            ..Self::from_streams(streams)
        }))
    }

    /// Creates a subscription that reads `streams`, and does not watch for other streams.
    pub(crate) fn from_streams(streams: Vec<StreamSubscription>) -> Self {
        let queries: Vec<_> = streams
            .iter()
            .map(StreamSubscription::backlog_query)
            .collect();
        let ack_wait = queries.first().map(|query| query.durable.ack_wait);
        Self {
            pulls: Pulls::new(streams.len(), ack_wait.unwrap_or_default()),
            streams: streams
                .into_iter()
                .map(|stream| Arc::new(Mutex::new(stream)))
                .collect(),
            queries,
            problems: StreamProblems::default(),
            watch: Arc::default(),
            open_error: None,
            new_streams: None,
            is_split_off: false,
        }
    }

    /// Waits at most `within` for `min_count` messages from several streams, and returns at most `demand` messages. The
    /// pull requests of idle streams stay open, because ending a request takes longer than callers wait.
    async fn collect(
        &mut self,
        min_count: usize,
        demand: usize,
        within: Duration,
    ) -> Result<Deliveries, BrokerError> {
        let filled = timeout(within, self.pulls.fill(&self.streams, min_count, demand)).await;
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

    /// Returns the next page of a backfill: older messages of a subject that was added to the consumer. The page comes
    /// from the first stream that still has such messages.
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
        // For a consumer on every instance, the server deletes the durable when no pull arrives for an ack wait, as
        // during a long pause. The backlog query stores the durable's position in this process, so that a new durable
        // can continue there.
        let of_instances = self
            .queries
            .iter()
            .filter(|query| query.durable.instance.is_some());
        let queries: Vec<_> = of_instances.cloned().map(BacklogQuery::run).collect();
        let _ = timeout(LAST_POSITION_TIMEOUT, join_all(queries)).await;
        rest
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        let backlog = total_backlog(self.queries.clone(), self.problems.clone());
        let new_streams = self.new_streams.clone().filter(|_| self.is_split_off);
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
        if let Some(error) = self.open_error.take() {
            let message = "an ordered consumer waits until it can read all its streams";
            return Err(BrokerError::new(error.kind(), message).with_source(error));
        }
        let single = |stream: SharedSubscription, query: BacklogQuery| Self {
            streams: vec![stream],
            pulls: Pulls::new(1, query.durable.ack_wait),
            queries: vec![query],
            problems: self.problems.clone(),
            watch: Arc::clone(&self.watch),
            open_error: None,
            new_streams: self.new_streams.clone(),
            is_split_off: true,
        };
        for query in &mut self.queries {
            query.refuses_replacement = true;
        }
        let streams = self.streams.drain(..).zip(self.queries.drain(..));
        Ok(streams
            .map(|(stream, query)| Box::new(single(stream, query)) as _)
            .collect())
    }
}

/// Reports each stream that could not be opened as a problem. `errors` has one error per entry of `failed`.
fn report_failures(
    consumer: &str,
    failed: &[PlannedStream],
    errors: &[BrokerError],
) -> StreamProblems {
    let problems = StreamProblems::default();
    for (planned, error) in failed.iter().zip(errors) {
        let topic = ProblemTopic::Stream(planned.stream.clone());
        problems.set(consumer, topic, Some(chain(error)));
    }
    problems
}

async fn close(stream: SharedSubscription) -> Deliveries {
    stream.lock().await.close().await
}

/// Adds up the backlogs of the streams that answer, and reports unavailable streams as problems. Fails if no stream
/// answers.
async fn total_backlog(
    queries: Vec<BacklogQuery>,
    problems: StreamProblems,
) -> Result<ConsumerBacklog, BrokerError> {
    let requests: Vec<_> = queries.iter().cloned().map(BacklogQuery::run).collect();
    let answers = join_all(requests).await;
    let none_answers = answers.iter().all(Result::is_err);
    let mut total = ConsumerBacklog::default();
    for (query, answer) in queries.iter().zip(answers) {
        let error = match answer {
            Ok(backlog) => {
                total.pending += backlog.pending;
                total.ack_pending += backlog.ack_pending;
                total.paused_for = total.paused_for.max(backlog.paused_for);
                total.needs_backfill |= backlog.needs_backfill;
                None
            }
            Err(error) if none_answers => return Err(error),
            Err(error) => {
                total.needs_backfill |= query.needed_backfill();
                // Only an outage is reported here. The next pull returns the other errors.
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
    Ok(total)
}

impl fmt::Debug for JetStreamSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let durables: Vec<_> = self
            .queries
            .iter()
            .map(|query| query.durable.to_string())
            .collect();
        f.debug_struct("JetStreamSubscription")
            .field("durables", &durables)
            .finish_non_exhaustive()
    }
}
