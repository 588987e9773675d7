//! This module refuses a consumer whose options are out of range, or conflict with each other or with its handlers.

use std::time::Duration;

use super::{Consumer, RegisteredHandler};
use crate::{
    broker::StartAt,
    consumer::settings::ExpectedFailures,
    error::check_settings,
    handler::{HandlerInfo, HandlerOptions, StateMap},
    name,
    store::InboxStore,
};

/// The most messages of a shared transaction, each of which takes a savepoint. PostgreSQL keeps up to 64 savepoints per
/// transaction in shared memory. A transaction with more savepoints slows down all other sessions.
const MOST_SAVEPOINTS: u32 = 50;

impl Consumer {
    /// Describes the first option or handler that a consumer on every instance cannot have, because it needs state in
    /// the database or the broker. The text is a part of an error message.
    pub(super) fn needs_shared_state(&self) -> Option<String> {
        let default = HandlerOptions::new();
        let options = [
            ("ordered", self.ordered),
            ("tolerate_failures", self.failures == ExpectedFailures::Some),
            ("announce_dead_letters", self.announcements.is_on),
            ("rate_limit", !self.call_intervals.is_empty()),
            (
                "unsupported_retry_delay",
                self.unsupported_retry_delay.is_some(),
            ),
            (
                "max_wait",
                self.handlers
                    .iter()
                    .any(|handler| handler.options.max_wait != default.max_wait),
            ),
            (
                "max_crashes",
                self.handlers
                    .iter()
                    .any(|handler| handler.options.max_crashes != default.max_crashes),
            ),
            (
                "start_at(StartAt::Beginning)",
                self.start_at == Some(StartAt::Beginning),
            ),
            ("messages_per_transaction", self.per_transaction > 1),
            ("layer_in_transaction", !self.inner.is_empty()),
            ("stack", !self.stacks.is_empty()),
        ];
        let mut set = options
            .into_iter()
            .filter_map(|(option, is_set)| is_set.then_some(option))
            .chain(self.limits.for_keys())
            .chain(self.limits.first_number());
        if let Some(option) = set.next() {
            return Some(format!("sets `{option}`"));
        }
        let handler = self
            .handlers
            .iter()
            .find(|handler| handler.info.takes_transaction)?;
        Some(format!(
            "has handler `{}`, which takes a transaction",
            handler.info.name
        ))
    }

    /// Checks that `ordered` has an effect. A saga's outcomes and deadlines have an order without a key.
    pub(super) fn check_order(&self) -> Result<(), String> {
        let has_keys = self.handlers().any(HandlerInfo::can_have_key);
        if self.ordered && !has_keys && !self.has_saga() {
            return Err(
                "it sets `ordered`, which keeps the order per key, and none of its events has a key: add `key = field` to \
                 their `#[event(..)]`, also in the publisher, or remove `ordered`"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Checks that at most one kind of entity inherits the stored versions.
    pub(super) fn check_inheritance(&self) -> Result<(), String> {
        match self.inheriting_kinds[..] {
            [] => Ok(()),
            [kind] => {
                name::check(kind).map_err(|why| format!("in `inherit_versions`, the kind's {why}"))
            }
            _ => Err(
                "only one kind can inherit the stored versions: call `inherit_versions` once"
                    .to_owned(),
            ),
        }
    }

    /// Checks that the limits across processes fit each other, and fit the consumer's other options.
    pub(super) fn check_limits(&self) -> Result<(), String> {
        let mut for_keys = self
            .ordered
            .then_some("ordered")
            .into_iter()
            .chain(self.limits.for_keys());
        if let Some((first, second)) = for_keys.next().zip(for_keys.next()) {
            return Err(format!(
                "it sets `{first}` and `{second}`, and a consumer can have only one rule for its keys: remove one of them"
            ));
        }
        if self.limits.latest_per_key.is_some() && !self.mode.has_inbox() {
            return Err(
                "it sets `latest_per_key`, which needs the inbox to recognise copies: remove `without_inbox`".to_owned(),
            );
        }
        match self.limits.first_number() {
            Some(option) if self.takes_batches() => Err(format!(
                "it sets `{option}`, which counts single messages, and its handlers take a `Vec`: remove the option, or \
                 take single events"
            )),
            Some(option) if self.shares_transactions() => Err(format!(
                "it sets `{option}`, which counts single messages, and `messages_per_transaction`: remove one of them"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a handler can run in this consumer. The error says what to change.
    pub(super) fn check<S: InboxStore>(
        &self,
        handler: &RegisteredHandler,
        store: &S,
        state: &StateMap,
    ) -> Result<(), String> {
        handler.check_requirements(store, state)?;
        if handler.options.timeout.is_zero() {
            return Err(format!(
                "handler `{}` has a time-out of zero, so it could never run",
                handler.info.name
            ));
        }
        self.check_ranges(&handler.options)?;
        self.check_coordination(&handler.info)?;
        self.check_combinations(&handler.info)
    }

    fn check_ranges(&self, options: &HandlerOptions) -> Result<(), &'static str> {
        let ack_waits = Duration::from_secs(1)..=Duration::from_hours(24);
        check_settings([
            (
                self.concurrency != Some(0),
                "`concurrency` must be at least 1",
            ),
            (
                self.batch_size != Some(0),
                "`batch_size` must be at least 1",
            ),
            (
                (1..=MOST_SAVEPOINTS).contains(&self.per_transaction),
                "`messages_per_transaction` must be from 1 to 50",
            ),
            (
                ack_waits.contains(&self.ack_wait),
                "`ack_wait` must be from 1 s to a day",
            ),
            (
                self.linger <= Some(self.ack_wait / 4),
                "`linger` must be at most a quarter of `ack_wait`",
            ),
            (
                !self.call_intervals.contains(&Duration::ZERO),
                "both values of `rate_limit` must be above zero",
            ),
            (
                self.call_intervals.is_empty() || self.per_transaction == 1,
                "`rate_limit` cannot wait in a transaction: remove `messages_per_transaction`",
            ),
            (
                options.max_attempts > 0,
                "`max_attempts` must be at least 1",
            ),
            options.backoff.rule(),
            (options.max_crashes > 0, "`max_crashes` must be at least 1"),
            (
                options.timeout <= Duration::from_hours(7 * 24),
                "`timeout` must be at most a week",
            ),
        ])
    }

    /// Checks that the consumer's options fit a handler that takes a saga, replies, or has its dead letters announced.
    fn check_coordination(&self, info: &HandlerInfo) -> Result<(), String> {
        let has_saga = info.saga().is_some();
        let conflicts = [
            (
                has_saga && self.shares_transactions(),
                "takes a saga, and a shared transaction would lock several sagas: remove `messages_per_transaction`",
            ),
            (
                has_saga && self.limits.latest_per_key.is_some(),
                "takes a saga, which would never see the replaced messages: remove `latest_per_key`",
            ),
            (
                info.replies() && self.limits.latest_per_key.is_some(),
                "replies, and a replaced request would get no reply: remove `latest_per_key`",
            ),
            (
                info.replies() && !self.mode.has_inbox(),
                "replies, which needs a transaction: remove `without_inbox` or `on_every_instance`",
            ),
            (
                info.has_own_transaction() && !self.mode.has_inbox(),
                "takes `InboxRow`, which needs an inbox: remove `without_inbox` or `on_every_instance`",
            ),
            (
                self.announcements.is_on && info.route.event_type.is_none(),
                "takes `Json` or `Bytes`, and only the dead letters of events can be announced: move it to another \
                 consumer, or remove `announce_dead_letters`",
            ),
        ];
        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, why)) => Err(format!("handler `{}` {why}", info.name)),
            None => Ok(()),
        }
    }

    /// Checks that the consumer's options fit each other, and fit the handler's arguments.
    fn check_combinations(&self, info: &HandlerInfo) -> Result<(), String> {
        let handler = info.name;
        if !self.mode.has_inbox() && info.takes_transaction {
            return Err(format!(
                "handler `{handler}` takes a transaction, and a consumer without an inbox has none: remove the argument \
                 or `.without_inbox()`"
            ));
        }
        let has_transaction = self.handlers().any(|info| info.takes_transaction);
        if self.shares_transactions() && (self.takes_batches() || !has_transaction) {
            let why = if has_transaction {
                "takes a `Vec`, whose messages already share a transaction"
            } else {
                "takes no transaction"
            };
            return Err(format!(
                "it sets `messages_per_transaction`, and handler `{handler}` {why}: remove the option"
            ));
        }
        if self.on_dead_event.is_some() && !self.is_ordered() {
            return Err(
                "it sets `on_dead_event`, and it is not ordered: add `.ordered()`".to_owned(),
            );
        }
        let for_batches = [
            ("batch_size", self.batch_size.is_some()),
            ("linger", self.linger.is_some()),
        ];
        match for_batches.into_iter().find(|(_, is_set)| *is_set) {
            Some((option, _)) if !self.takes_batches() => Err(format!(
                "it sets `{option}`, and handler `{handler}` takes single events: only a handler whose first argument is \
                 a `Vec` takes batches"
            )),
            _ => Ok(()),
        }
    }
}

impl RegisteredHandler {
    /// Checks that the runtime has the state and the type of transaction that the handler's arguments need.
    fn check_requirements<S: InboxStore>(&self, store: &S, state: &StateMap) -> Result<(), String> {
        let handler = self.info.name;
        if let Some(name) = self.requirements.missing_state(state) {
            let others = match state.names() {
                names if names.is_empty() => String::new(),
                names => format!(" (it has {names:?})"),
            };
            return Err(format!(
                "handler `{handler}` takes `State<{name}>`, and the runtime has no `{name}`: add `.state(..)` with \
                 one{others}"
            ));
        }
        let checked = self.requirements.check_transaction(store);
        checked.map_err(|why| format!("handler `{handler}` {why}"))
    }
}
