//! Lists the messages that are neither handled nor dead: retrying, running, blocked and scheduled messages.

use std::collections::HashMap;

use outbox_core::{
    broker::{DeadLetterId, SearchResult},
    internal::one_line,
    store::{HeldReason, HeldRow, Process, QueueStore},
};

use super::{
    error::AdminError,
    handle::Admin,
    matcher::Matcher,
    pending::{Blocker, PendingMessage},
    selection::MessageFilter,
    sql::{
        self,
        retrying::{RetryOrder, RetryingMessage},
    },
    waiting::{DEPTHS, IN_FLIGHT},
};
use crate::job::MessageState;
use crate::{
    job::progress,
    outbox::passing,
    queue::blocked::{self, ListScope},
};

/// The most messages of consumers that one search reads before it applies its filter.
pub(super) const SEARCHED: u32 = 100_000;

impl Admin {
    /// Lists the messages in one of the [unfinished](MessageState::UNFINISHED) states: first the consumers' messages, then the
    /// events of the outbox. The consumers' newest retrying message comes first, and their oldest waiting one. An unknown
    /// consumer is an error, and so is another state.
    ///
    /// Only a part of a very large backlog is searched. [`search_messages`](Self::search_messages) also says which part.
    pub async fn messages(
        &self,
        state: MessageState,
        filter: &MessageFilter,
    ) -> Result<Vec<PendingMessage>, AdminError> {
        Ok(self.search_messages(state, filter).await?.messages)
    }

    /// Lists the same messages as [`messages`](Self::messages), with the places that the search has left out.
    pub async fn search_messages(
        &self,
        state: MessageState,
        filter: &MessageFilter,
    ) -> Result<SearchResult<PendingMessage>, AdminError> {
        if !state.is_unfinished() {
            let listed = MessageState::UNFINISHED
                .map(|state| state.to_string())
                .join(", ");
            return Err(AdminError::Refused(format!(
                "{state} messages are not in this list: choose one of {listed}"
            )));
        }
        if filter.state.is_some_and(|only| only != state) {
            return Ok(SearchResult::default());
        }
        match state {
            MessageState::Waiting => self.find_waiting(filter, filter.limit()).await,
            _ => {
                let mut found = self.find_messages(state, filter, filter.limit()).await?;
                self.add_progress(&mut found.messages).await?;
                Ok(found)
            }
        }
    }

    /// Sets the progress of the running and retrying jobs among `messages`.
    pub(super) async fn add_progress(
        &self,
        messages: &mut [PendingMessage],
    ) -> Result<(), AdminError> {
        let has_started = |message: &&PendingMessage| {
            matches!(
                message.state,
                MessageState::Running | MessageState::Retrying
            )
        };
        let ids = Vec::from_iter(
            messages
                .iter()
                .filter(has_started)
                .map(|message| message.message_id),
        );
        let found = progress::read(self.store(), &ids).await?;
        for message in messages {
            let consumer = message.consumer.clone().unwrap_or_default();
            message.progress = found.get(&(message.message_id, consumer)).copied();
        }
        Ok(())
    }

    /// Finds up to `most` retrying, running, blocked or scheduled messages that match `filter`.
    pub(super) async fn find_messages(
        &self,
        state: MessageState,
        filter: &MessageFilter,
        most: usize,
    ) -> Result<SearchResult<PendingMessage>, AdminError> {
        let consumer = filter.consumer.as_deref();
        if let Some(name) = consumer {
            self.check_consumer(name).await?;
        }
        let matcher = self.matcher(filter).await?;
        let mut result = SearchResult::default();
        if filter.after.is_none() {
            result = self.find_in_consumers(state, &matcher, most).await?;
        }
        let mut found = std::mem::take(&mut result.messages);

        let reason = match state {
            MessageState::Retrying => Some(HeldReason::Retrying),
            MessageState::Blocked => Some(HeldReason::Blocked),
            MessageState::Scheduled => Some(HeldReason::Scheduled),
            _ => None,
        };
        let mut after = match filter.after {
            Some(DeadLetterId::Outbox(id)) => id,
            _ => 0,
        };
        while let Some(reason) = reason
            && consumer.is_none()
            && found.len() < most
        {
            let rows = self
                .held_page(reason, after, (most - found.len()).max(32))
                .await?;
            let Some(last) = rows.last() else { break };
            after = last.id;
            let page = self.with_blockers(&rows).await?.into_iter();
            found.extend(page.filter(|message| message.matches(&matcher)));
        }
        found.truncate(most);
        result.messages = found;
        Ok(result)
    }

    async fn find_in_consumers(
        &self,
        state: MessageState,
        matcher: &Matcher<'_>,
        most: usize,
    ) -> Result<SearchResult<PendingMessage>, AdminError> {
        let filter = matcher.filter;
        let consumer = filter.consumer.as_deref();
        let enough = u32::try_from(most.saturating_add(IN_FLIGHT))
            .unwrap_or(SEARCHED)
            .min(SEARCHED);
        let mut limit = if filter.is_narrow() { SEARCHED } else { enough };
        loop {
            let mut result = SearchResult::default();
            let mut candidates = self
                .consumer_messages(state, consumer.into(), limit)
                .await?;
            let is_cut = candidates.len() == limit as usize;
            if state == MessageState::Running {
                result.gaps = self.add_open_attempts(&mut candidates, consumer).await?;
            }
            if filter.needs_headers() {
                result
                    .gaps
                    .extend(self.add_heads(&mut candidates, consumer, &DEPTHS).await?);
            }
            candidates.retain(|message| message.matches(matcher));
            result.messages = self.keep_in_state(candidates, state, filter, most).await?;

            if !is_cut || result.messages.len() == most {
                return Ok(result);
            }
            if limit == SEARCHED {
                result.gaps.push(format!(
                    "only {SEARCHED} {state} messages of consumers were searched"
                ));
                return Ok(result);
            }
            limit = SEARCHED;
        }
    }

    /// Adds the running messages that no heartbeat lists yet. The attempt log has only hashes of their ids, so they are looked
    /// up in the backlog. Returns the gaps of that search.
    async fn add_open_attempts(
        &self,
        running: &mut Vec<PendingMessage>,
        consumer: Option<&str>,
    ) -> Result<Vec<String>, AdminError> {
        let mut open = sql::retrying::running(self.store(), consumer).await?;
        if open.is_empty() {
            return Ok(Vec::new());
        }
        if let Err(error) = self.check_broker().await {
            return Ok(vec![format!(
                "messages that have just started can be missing: {error}"
            )]);
        }
        let mut visit = |message: PendingMessage, open: &mut HashMap<_, _>| {
            let key = message.consumer.clone().zip(message.attempt_id);
            let Some(since) = key.and_then(|key| open.remove(&key)) else {
                return;
            };
            if running.iter().all(|listed| listed.id != message.id) {
                running.push(PendingMessage { since, ..message });
            }
        };
        let mut gaps = Vec::new();
        for depth in [IN_FLIGHT, DEPTHS[0]] {
            gaps = self
                .visit_replays(depth, |message| visit(message, &mut open))
                .await?;
            gaps.extend(
                self.visit_backlog(consumer, depth, |message, _| visit(message, &mut open))
                    .await?,
            );
            // An attempt that has ended meanwhile is not found.
            let still_open = sql::retrying::running(self.store(), consumer).await?;
            open.retain(|key, _| still_open.contains_key(key));
            if open.is_empty() || gaps.is_empty() {
                return Ok(Vec::new());
            }
        }
        Ok(gaps)
    }

    /// Describes the retrying, blocked and scheduled events among `rows`. For a blocked event, sets `blocked_by` to the
    /// first held event of the same ordering key.
    pub(super) async fn with_blockers(
        &self,
        rows: &[HeldRow],
    ) -> Result<Vec<PendingMessage>, AdminError> {
        let mut messages = Vec::new();
        let mut first_by_key = HashMap::new();
        for row in rows {
            let Some(mut message) = PendingMessage::of_held(row) else {
                continue;
            };
            if let (HeldReason::Blocked, Some(key)) = (row.reason, &row.row.key) {
                let first = match first_by_key.get(&(&row.target, key)) {
                    Some(first) => *first,
                    None => {
                        let service = Some(self.bus.service());
                        passing::first(self.store(), &row.target, key, service, &[]).await?
                    }
                };
                first_by_key.insert((&row.target, key), first);
                message.blocked_by =
                    first
                        .filter(|first| first.id != row.id)
                        .map(|first| Blocker {
                            id: DeadLetterId::Outbox(first.id).into(),
                            is_dead: first.reason == HeldReason::Dead,
                        });
            }
            messages.push(message);
        }
        Ok(messages)
    }

    /// Lists the messages of consumers whose place suggests `state`. Reads at most `most` rows.
    pub(super) async fn consumer_messages(
        &self,
        state: MessageState,
        scope: ListScope<'_>,
        most: u32,
    ) -> Result<Vec<PendingMessage>, AdminError> {
        let processes = self.own_processes().await?;
        let mut messages = match state {
            MessageState::Running => running(&processes),
            MessageState::Blocked => {
                let blocked = blocked::list(self.store(), scope, most).await?;
                blocked
                    .iter()
                    .filter_map(PendingMessage::of_blocked)
                    .collect()
            }
            MessageState::Retrying => {
                let mut retrying =
                    sql::retrying::list(self.store(), scope, RetryOrder::NewestMessage, most)
                        .await?;
                if !retrying.is_empty() && self.compare_broker(&processes).is_ok() {
                    let progress = self
                        .store()
                        .consumers(&self.broker)
                        .await
                        .unwrap_or_default();
                    drop_stale(&mut retrying, &progress);
                }
                retrying.iter().map(PendingMessage::of_retrying).collect()
            }
            _ => Vec::new(),
        };
        for message in &mut messages {
            let name = message.consumer.as_deref().unwrap_or_default();
            let described = processes
                .iter()
                .rev()
                .find_map(|process| process.consumer(name));
            // Without an order, a message does not wait for a certain other message.
            if described.is_some_and(|consumer| !consumer.ordered) {
                message.blocked_by.take_if(|first| !first.is_dead);
            }
            let mut handlers = described
                .into_iter()
                .flat_map(|consumer| &consumer.handlers);
            // `max_attempts` depends on the handler. The attempt log lacks the message's subject, which would identify
            // the handler, so this takes the first handler that accepts the event type.
            let handler = handlers.find(|handler| {
                handler
                    .event_type
                    .as_ref()
                    .is_none_or(|own| *own == message.event_type)
            });
            message.max_attempts = handler.map(|handler| handler.max_attempts);
        }
        Ok(messages)
    }
}

/// Removes from `retrying` the messages of each consumer that has no backlog in the broker. Such a message has expired
/// or was purged in the broker, and is never retried. Its row stays in the attempt log until the row is pruned.
pub(super) fn drop_stale(
    retrying: &mut Vec<RetryingMessage>,
    progress: &[outbox_core::broker::ConsumerProgress],
) {
    retrying.retain(|message| {
        let mut own_progress = progress
            .iter()
            .filter(|entry| entry.name == message.consumer)
            .peekable();
        own_progress.peek().is_none()
            || own_progress.any(|entry| entry.pending + entry.ack_pending > 0)
    });
}

/// Lists the long-running handler calls that the live processes have reported, the oldest call first.
fn running(processes: &[Process]) -> Vec<PendingMessage> {
    let live = processes.iter().filter(|process| process.is_live());
    let calls = live.flat_map(|process| {
        process
            .status
            .running
            .iter()
            .map(move |call| (process, call))
    });
    let mut messages: Vec<_> = calls
        .map(|(process, call)| PendingMessage {
            attempts: call.attempt.saturating_sub(1),
            process: Some(one_line(&process.description.host, 255)),
            ..PendingMessage::new(
                MessageState::Running,
                &call.consumer,
                call.message_id,
                &call.event_type,
                call.key.as_deref(),
                call.since,
            )
        })
        .collect();
    messages.sort_by_key(|message| message.since);
    messages
}
