//! When the runtime starts, this module fills in a consumer's defaults, and composes its service.

use std::{sync::Arc, time::Duration};

use tower::Layer;

use super::{BATCH_SIZE, Consumer, LINGER, UNSUPPORTED_RETRY_DELAY};
use crate::{
    broker::{ConsumerLimits, KeyLimit},
    bus::{Bus, SagaEvents},
    consumer::{
        settings::{
            ConsumerError, ConsumerSettings, Declarations, Grouping, HandlerSettings, saga_routing,
        },
        subjects::subscribed,
    },
    handler::{StateMap, VersionScope},
    middleware::{
        BoxedService, DeliveryLayer, DeliveryService, InboxLayer, Stack, TransactionLayer,
        without_inbox,
    },
    name,
    policy::DeadKeyPolicy,
    store::{ConnectionShare, InboxStore, largest_share},
};

// These are the defaults of `concurrency`.
const MESSAGE_CONCURRENCY: usize = 16;
const SHARED_TRANSACTION_CONCURRENCY: usize = 4;
const BATCH_CONCURRENCY: usize = 2;

/// The layers that a runtime adds to each of its consumers.
#[derive(Default)]
pub(crate) struct RuntimeLayers {
    pub(crate) outer: Vec<Box<dyn DeliveryLayer>>,
    pub(crate) inner: Vec<Box<dyn TransactionLayer>>,
}

/// A consumer that is ready to run.
pub(crate) struct BuiltConsumer {
    pub(crate) settings: ConsumerSettings,
    pub(crate) service: DeliveryService,
    pub(crate) state: StateMap,
    /// The consumer's share of the handlers' connections. A consumer without an inbox has none.
    pub(crate) connections: Option<ConnectionShare>,
}

impl Consumer {
    /// Checks the consumer and composes its service.
    ///
    /// `inboxes` is the number of the runtime's consumers that have an inbox.
    pub(crate) fn build<S: InboxStore>(
        mut self,
        bus: &Bus<S>,
        state: &StateMap,
        inboxes: usize,
        layers: &RuntimeLayers,
        saga_events: &Arc<SagaEvents>,
    ) -> Result<BuiltConsumer, ConsumerError> {
        for change in &self.change_options {
            for handler in &mut self.handlers {
                handler.options = change(handler.options);
            }
        }
        let refuse = |why: String| ConsumerError::new(self.name(), why);
        name::check(self.name()).map_err(|why| refuse(format!("its {why}")))?;
        if !self.mode.is_durable()
            && let Some(what) = self.needs_shared_state()
        {
            return Err(refuse(format!(
                "it runs on every instance, so it has no inbox, no transaction and no stored position, and it {what}: \
                 remove that, or `.on_every_instance()`"
            )));
        }
        let handlers = Vec::from_iter(self.handlers());
        let subjects = subscribed(&handlers, self.filters.as_deref()).map_err(refuse)?;
        self.check_moves().map_err(refuse)?;
        self.check_limits().map_err(refuse)?;
        self.check_inheritance().map_err(refuse)?;
        self.check_order().map_err(refuse)?;
        let mut limits = self
            .limits
            .build(&handlers, bus.tenant_name())
            .map_err(refuse)?;
        limits.has_rate_limit = !self.call_intervals.is_empty();
        for handler in &self.handlers {
            self.check(handler, bus.store(), state).map_err(refuse)?;
        }
        // The consumer that stores replies runs no code of the user, and has no transaction.
        let inner = if self.declarations().is_built_in {
            &[]
        } else {
            layers.inner.as_slice()
        };
        let service = self
            .service(bus, inner)
            .map_err(|why| refuse(why.to_owned()))?;
        let outer = self.outer.iter().chain(&layers.outer);
        let connections =
            largest_share(bus.store().handler_connections(), inboxes.saturating_sub(1));
        Ok(BuiltConsumer {
            settings: self.settings(bus, subjects, limits, connections, saga_events),
            service: outer.fold(service, |service, layer| layer.wrap(service)),
            state: state.clone(),
            connections: self.mode.has_inbox().then(|| bus.budget().join()),
        })
    }

    pub(super) fn declarations(&self) -> Declarations {
        let of_handlers = self
            .handlers()
            .filter_map(|handler| Some((handler.subject, handler.moved_from?)));
        let of_consumer = self.moved_from.iter().map(|old| (">", old.as_str()));
        let moves = of_handlers
            .chain(of_consumer)
            .map(|(filter, old)| (filter.to_owned(), old.to_owned()));
        let sagas = self.handlers().filter_map(|handler| handler.saga());
        let renamed =
            sagas.filter_map(|saga| Some((saga.name.to_owned(), saga.renamed_from?.to_owned())));
        Declarations {
            moves: moves.collect(),
            independent_of: self.independent_of.clone(),
            renamed_sagas: renamed.collect(),
            is_built_in: self.handlers().all(|handler| handler.stores_replies()),
        }
    }

    fn check_moves(&self) -> Result<(), String> {
        for other in &self.independent_of {
            other
                .splitn(2, '.')
                .try_for_each(name::check)
                .map_err(|why| format!("in its `independent_of`, the {why}"))?;
        }
        for (_, old) in self.declarations().moves {
            name::check(&old).map_err(|why| format!("in its `moved_from`, the {why}"))?;
            if old == self.name() || !self.mode.is_durable() {
                return Err(format!(
                    "`moved_from` names `{old}`, but a handler moves between two different consumers, and neither runs on \
                     every instance: correct or remove it"
                ));
            }
        }
        Ok(())
    }

    /// Composes the service that the outer layers wrap: the inbox, the inner layers and the router.
    fn service<S: InboxStore>(
        &self,
        bus: &Bus<S>,
        of_runtime: &[Box<dyn TransactionLayer>],
    ) -> Result<DeliveryService, &'static str> {
        let inner = || {
            let layers = self.inner.iter().chain(of_runtime);
            layers.fold(BoxedService::new(self.router()), |service, layer| {
                layer.wrap(service)
            })
        };
        match self.stacks.as_slice() {
            [] if self.mode.has_inbox() => Ok(InboxLayer::new(bus).layer(inner()).into_service()),
            [] if self.inner.is_empty() => Ok(without_inbox(bus, inner())),
            [] => Err(
                "it has no inbox, so there is no transaction: use `layer` instead of `layer_in_transaction`",
            ),
            [_] if !self.mode.has_inbox() => {
                Err("it sets `without_inbox`, and its `stack` has an inbox: remove one of them")
            }
            [_] if !self.inner.is_empty() => Err(
                "it has `stack` and `layer_in_transaction`: move the layer into the stack, after `InboxLayer`",
            ),
            [stack] if stack.uses_only(bus.id()) => {
                if !of_runtime.is_empty() {
                    stack.router.replace(inner());
                }
                Ok(stack.service.clone())
            }
            [_] => Err(
                "its `stack` needs the inbox of the runtime's bus: pass that bus to `InboxLayer::new`",
            ),
            _ => Err("it calls `stack` twice: put all layers into one stack"),
        }
    }

    /// Fills in the defaults of the options. `connections` is the largest number of database connections that the
    /// consumer can get.
    fn settings<S: InboxStore>(
        &self,
        bus: &Bus<S>,
        subjects: Vec<String>,
        limits: ConsumerLimits,
        connections: usize,
        saga_events: &Arc<SagaEvents>,
    ) -> ConsumerSettings {
        let concurrency = match self.concurrency {
            Some(concurrency) => concurrency as usize,
            None => self
                .mode
                .default_concurrency(self.usual_concurrency(connections)),
        };
        if let Some(KeyLimit::PerTenant(slots, _)) = limits.key_limit
            && slots as usize >= concurrency
        {
            tracing::warn!(
                consumer = self.name(),
                concurrency,
                concurrency_per_tenant = slots,
                "one tenant can occupy this whole process; lower `concurrency_per_tenant`, or raise `concurrency`"
            );
        }
        if self.has_saga() && !self.is_ordered() {
            tracing::info!(
                consumer = self.name(),
                "the limit per key or tenant replaces the order of the saga's messages"
            );
        }
        let handlers = self.handlers.iter().map(|handler| {
            let settings = HandlerSettings::new(
                &handler.info,
                handler.options,
                handler.requirements.borrowed::<S>(),
                self.per_transaction,
                self.announcements,
                handler.info.tenant_token(bus.tenant_name()),
            );
            (handler.info.route, settings)
        });
        ConsumerSettings {
            name: Arc::from(self.name()),
            subjects,
            handlers: handlers.collect(),
            concurrency: concurrency.max(1),
            call_interval: self.call_intervals.iter().copied().max(),
            declared: self.declarations(),
            inboxes: Vec::new(),
            partners: Vec::new(),
            has_unfinished_move: false,
            ack_wait: self.ack_wait,
            unsupported_retry_delay: self
                .unsupported_retry_delay
                .unwrap_or(UNSUPPORTED_RETRY_DELAY),
            versions: if self.mode.is_durable() {
                VersionScope::Consumer {
                    heir: self.inheriting_kinds.first().copied(),
                }
            } else {
                VersionScope::EveryInstance
            },
            mode: self.mode,
            failures: self.failures,
            grouping: self.grouping(),
            shares_transactions: self.shares_transactions(),
            start_at: self.mode.start_at(self.start_at),
            order: self
                .is_ordered()
                .then(|| self.on_dead_event.unwrap_or_default()),
            has_explicit_block: self.on_dead_event == Some(DeadKeyPolicy::Block),
            consumer_limits: limits,
            sagas: saga_routing(bus.service(), self.handlers()),
            tenant_name: Arc::clone(bus.tenant_name()),
            saga_events: Arc::clone(saga_events),
        }
    }

    /// Returns the default concurrency for the consumer's kind of handlers.
    fn usual_concurrency(&self, connections: usize) -> usize {
        let concurrency = if self.takes_batches() {
            BATCH_CONCURRENCY
        } else if self.shares_transactions() {
            SHARED_TRANSACTION_CONCURRENCY
        } else if let Some(slots) = self.limits.per_tenant {
            // One tenant must leave room for the others.
            MESSAGE_CONCURRENCY.max((slots as usize).saturating_mul(2))
        } else {
            MESSAGE_CONCURRENCY
        };
        // If each handler needs a connection, further messages would only wait for one.
        if self.handlers().all(|info| info.takes_transaction) {
            concurrency.min(connections)
        } else {
            concurrency
        }
    }

    fn grouping(&self) -> Grouping {
        if self.takes_batches() {
            return Grouping {
                size: self.batch_size.unwrap_or(BATCH_SIZE) as usize,
                linger: self.linger.unwrap_or(LINGER),
            };
        }
        Grouping {
            size: self.per_transaction.max(1) as usize,
            linger: Duration::ZERO,
        }
    }
}
