//! This module recognises a renamed consumer or service, and a moved handler. The inbox is empty under the new name, so the
//! effects of old messages would repeat.

use std::collections::{BTreeSet, HashMap};

use crate::{
    consumer::{ConsumerError, ExplicitOptions},
    message::subject::overlaps,
    periods::Periods,
    problem::Problem,
    store::{ConsumerDescription, Process},
};

/// Returns whether two consumers have a handler with the same Rust path, such as `shop::mails::send`, that takes the
/// same messages.
fn share_a_function(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    a.handlers.iter().any(|a| {
        b.handlers
            .iter()
            .any(|b| a.name == b.name && a.route() == b.route())
    })
}

/// Identifies a handler without its module, because a module or a crate is often renamed together with the consumer.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct HandlerSignature<'a> {
    function: Option<&'a str>,
    messages: String,
}

fn signatures(consumer: &ConsumerDescription) -> BTreeSet<HandlerSignature<'_>> {
    let handlers = consumer.handlers.iter();
    handlers
        .map(|handler| HandlerSignature {
            function: handler.name.rsplit("::").next(),
            messages: handler.takes(),
        })
        .collect()
}

/// Returns whether two consumers have handlers for the same messages.
fn share_a_route(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    a.handlers
        .iter()
        .any(|a| b.handlers.iter().any(|b| a.route() == b.route()))
}

fn share_a_signature(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    !signatures(a).is_disjoint(&signatures(b))
}

fn share_a_subject(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    a.subjects
        .iter()
        .any(|a| b.subjects.iter().any(|b| overlaps(a, b)))
}

/// Returns whether a consumer has only outbox's own handlers. Each program that sends a request has those for the replies.
fn is_built_in(consumer: &ConsumerDescription) -> bool {
    let mut handlers = consumer.handlers.iter();
    handlers.all(|handler| handler.name.starts_with("outbox::"))
}

/// Returns whether two consumers of different services probably run the same code, and get the same messages.
fn is_same_consumer(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    let is_same_code = share_a_function(a, b) || a.name == b.name && signatures(a) == signatures(b);
    is_same_code && !is_built_in(a) && share_a_subject(a, b)
}

/// A consumer in the entry of a runtime that runs, or that ran.
struct RegisteredConsumer<'a> {
    service: &'a str,
    process: &'a Process,
    consumer: &'a ConsumerDescription,
}

/// Returns the consumers of all processes, beginning with those of the latest process.
fn registered(processes: &[Process]) -> impl Iterator<Item = RegisteredConsumer<'_>> {
    processes.iter().rev().flat_map(|process| {
        let consumers = process.description.consumers.iter();
        consumers.map(move |consumer| RegisteredConsumer {
            service: &process.service,
            process,
            consumer,
        })
    })
}

/// Returns a copy of `consumer` with only its new handlers. A handler is new if no registered runtime of the service
/// has a consumer of this name with a handler for the same messages.
///
/// The search for renames uses these handlers. A search for new consumer names alone would miss a known consumer that
/// has taken over the handlers of another consumer.
fn with_new_handlers(
    consumer: &ConsumerDescription,
    service: &str,
    processes: &[Process],
) -> ConsumerDescription {
    let earlier_handlers = || {
        registered(processes)
            .filter(|old| old.service == service && old.consumer.name == consumer.name)
            .flat_map(|old| &old.consumer.handlers)
    };
    let mut new = consumer.clone();
    new.handlers
        .retain(|handler| earlier_handlers().all(|earlier| earlier.route() != handler.route()));
    new
}

/// A consumer of a runtime that is about to register.
struct StartingConsumer<'a> {
    service: &'a str,
    consumer: &'a ConsumerDescription,
    /// The consumer with only its new handlers.
    new: ConsumerDescription,
    explicit: ExplicitOptions,
    /// All consumers of the runtime.
    own: &'a [ConsumerDescription],
    processes: &'a [Process],
}

impl StartingConsumer<'_> {
    /// Returns whether `old` is another consumer of the service, and gets some of the same messages.
    fn is_rival(&self, old: &RegisteredConsumer<'_>) -> bool {
        old.service == self.service
            && old.consumer.name != self.consumer.name
            && share_a_subject(old.consumer, self.consumer)
    }

    /// Returns why the consumer would repeat the effects of the functions of its rival `old`, or `None` if it would not.
    fn shared_functions(&self, old: &RegisteredConsumer<'_>) -> Option<String> {
        let name = &old.consumer.name;
        let given_up = self.given_up(old);
        let takes_over = share_a_signature(&given_up, &self.new)
            && (!self.explicit.name || self.is_successor(old));
        if takes_over && !self.explicit.start_at {
            let undo = match self.own(name) {
                Some(_) => format!("Keep them in `{name}`"),
                None => format!("Keep the name `{name}`"),
            };
            return Some(format!(
                "it has taken over handlers of consumer `{name}`, and would repeat their effects. {undo}, or set `start_at`: \
                 `StartAt::Now` skips the messages that wait for `{name}`, and `StartAt::Beginning` handles all messages of \
                 the stream again. If the two only share a function's name, rename the function"
            ));
        }
        // Each deployment can have its own name for the consumer, such as one per region. Each gets every message on purpose.
        let is_sibling = self.explicit.name && self.own(name).is_none();
        let has_moved = takes_over && !is_sibling || self.undoes_move(old, &given_up);
        let runs_twice = has_moved && old.process.is_live();
        runs_twice.then(|| {
            format!(
                "it has taken over handlers of consumer `{name}`, which still runs them in `{}`. Both would handle each new \
                 message, so stop the processes of that build first. A killed process counts as running for 50 seconds. If \
                 the two only share a function's name, rename the function",
                old.process.description.host
            )
        })
    }

    /// Returns why the consumer can be its rival `old` with other names for all functions, or `None` if it cannot.
    fn shared_events(&self, old: &RegisteredConsumer<'_>) -> Option<String> {
        let name = &old.consumer.name;
        let replaces_old =
            self.has_new_name() && self.own(name).is_none() && self.is_successor(old);
        let takes_its_events = share_a_route(&self.given_up(old), &self.new);
        (replaces_old && takes_its_events && !self.explicit.start_at).then(|| {
            format!(
                "it is new, and takes events of consumer `{name}`, which this runtime lacks. If this is a rename, it would \
                 repeat the effects of `{name}`, so keep that name. Otherwise set `start_at`: `StartAt::Beginning` handles all \
                 messages of the stream, and `StartAt::Now` only new ones. You can remove the option after this deploy"
            )
        })
    }

    fn own(&self, name: &str) -> Option<&ConsumerDescription> {
        self.own.iter().find(|consumer| consumer.name == name)
    }

    /// Returns a copy of `old` with only the handlers that this runtime does not run under that name.
    ///
    /// The handlers of sagas are left out if they move on purpose, because a saga sees each message once, in any consumer.
    /// A move is no rename by accident if one of the two builds has both consumers.
    fn given_up(&self, old: &RegisteredConsumer<'_>) -> ConsumerDescription {
        let own = self.own(&old.consumer.name);
        let old_build_has_both = old.process.consumer(&self.consumer.name).is_some();
        let is_intended = own.is_some() || old_build_has_both || self.explicit.is_any();
        // A consumer can keep its handlers, and leave a part of their subjects to this consumer.
        let sharing = own.filter(|own| share_a_subject(own, self.consumer));
        let kept = sharing.map_or(&[][..], |own| &own.handlers);
        let mut given_up = old.consumer.clone();
        given_up.handlers.retain(|handler| {
            let is_safe = is_intended && handler.saga.is_some();
            !is_safe && kept.iter().all(|kept| kept.route() != handler.route())
        });
        given_up
    }

    /// Returns whether this runtime has a consumer in common with the runtime of `old`. It is then probably another build of the
    /// same program, and not a second program of the service.
    ///
    /// A stopped runtime would be a sign, too. But a second program would then start or not, depending on the first one.
    fn is_successor(&self, old: &RegisteredConsumer<'_>) -> bool {
        let mut own = self.own.iter().filter(|own| !is_built_in(own));
        own.any(|own| old.process.consumer(&own.name).is_some())
    }

    /// Returns whether a handler returns from `old` to this consumer, as in the rollback of a move. The handler is not new then.
    fn undoes_move(&self, old: &RegisteredConsumer<'_>, given_up: &ConsumerDescription) -> bool {
        let other_build = old.process.consumer(&self.consumer.name);
        share_a_signature(given_up, self.consumer)
            && other_build.is_some_and(|other| !share_a_signature(given_up, other))
    }

    fn has_new_name(&self) -> bool {
        registered(self.processes)
            .all(|old| old.service != self.service || old.consumer.name != self.consumer.name)
    }

    /// Returns whether the new handlers can be those of `old` by accident, although nothing proves it.
    fn resembles(&self, old: &RegisteredConsumer<'_>) -> bool {
        if old.service != self.service {
            is_same_consumer(old.consumer, &self.new)
        } else if self.own(&old.consumer.name).is_none() {
            share_a_route(old.consumer, &self.new)
        } else {
            let may_have_moved = share_a_function(old.consumer, &self.new)
                || share_a_route(&self.given_up(old), &self.new);
            may_have_moved && !self.explicit.is_any()
        }
    }
}

/// Refuses a consumer that would repeat the effects of another one, after a rename, a merge or the move of a handler. Warns if
/// a new consumer only resembles a known one.
///
/// Call this function before the runtime registers. Otherwise a runtime would find the new name in the entry of another
/// starting runtime, and would not recognise the rename.
pub(super) fn check(
    service: &str,
    own: &[ConsumerDescription],
    explicit: &HashMap<String, ExplicitOptions>,
    processes: &[Process],
) -> Result<(), ConsumerError> {
    for consumer in own {
        let starting = StartingConsumer {
            service,
            consumer,
            new: with_new_handlers(consumer, service, processes),
            explicit: explicit.get(&consumer.name).copied().unwrap_or_default(),
            own,
            processes,
        };
        let rivals = || registered(processes).filter(|old| starting.is_rival(old));
        let objection = rivals()
            .find_map(|old| starting.shared_functions(&old))
            .or_else(|| rivals().find_map(|old| starting.shared_events(&old)));
        if let Some(why) = objection {
            return Err(ConsumerError::new(&consumer.name, why));
        }
        if let Some(old) = registered(processes).find(|old| starting.resembles(old)) {
            tracing::warn!(
                "consumer `{}` of service `{service}` has new handlers, and resembles consumer `{}` of service `{}`. If this is \
                 a rename by accident, stop this process and restore the name: old messages are handled again, or with \
                 `StartAt::Now`, waiting messages are skipped",
                consumer.name,
                old.consumer.name,
                old.service
            );
        }
    }
    Ok(())
}

/// Reports the consumers that this service has probably left behind under an earlier name of the service. No process
/// with that name runs any more, so only this process can report them.
pub(super) fn abandoned(
    service: &str,
    own: &[ConsumerDescription],
    processes: &[Process],
) -> Option<Problem> {
    let has_ended = |name: &str| {
        processes.iter().all(|process| {
            process.service != name || process.heartbeat_age > Periods::current().inactive
        })
    };
    let predecessor = registered(processes).find(|old| {
        old.service != service
            && has_ended(old.service)
            && own.iter().any(|new| is_same_consumer(old.consumer, new))
    })?;
    let old = predecessor.service;
    let names: BTreeSet<_> = registered(processes)
        .filter(|entry| entry.service == old)
        .map(|entry| &*entry.consumer.name)
        .collect();
    let error = format!(
        "service `{old}` has handlers of this service, and no process runs its consumers: `{}`. If `{old}` was renamed, run \
         `outbox remove-consumer --service {old} NAME` for each. Otherwise start it",
        Vec::from_iter(names).join("`, `")
    );
    Some(Problem::setting("rename", &error))
}
