//! Recognises a renamed consumer or service by its handlers. Under the new name, the inbox is empty, so effects would repeat.

use std::collections::BTreeSet;

use crate::{
    consumer::ConsumerError,
    message::subject::overlaps,
    periods::Periods,
    problem::Problem,
    store::{ConsumerDescription, Process},
};

/// Whether two consumers have a function in common, by its path.
fn share_a_function(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    a.handlers.iter().any(|a| {
        b.handlers
            .iter()
            .any(|b| a.name == b.name && a.route() == b.route())
    })
}

/// The names of the functions without their modules, each with its messages. A module or a crate is often renamed, too.
fn signatures(consumer: &ConsumerDescription) -> BTreeSet<(Option<&str>, String)> {
    consumer
        .handlers
        .iter()
        .map(|it| (it.name.rsplit("::").next(), it.takes()))
        .collect()
}

/// Whether a consumer of another service is probably the same code, and gets the same messages.
fn is_twin(a: &ConsumerDescription, b: &ConsumerDescription) -> bool {
    let is_same_code = share_a_function(a, b) || a.name == b.name && signatures(a) == signatures(b);
    is_same_code
        && a.subjects
            .iter()
            .any(|a| b.subjects.iter().any(|b| overlaps(a, b)))
}

/// The consumers of all processes, those of the latest process first.
fn known(processes: &[Process]) -> impl Iterator<Item = (&Process, &ConsumerDescription)> {
    processes.iter().rev().flat_map(|process| {
        process
            .description
            .consumers
            .iter()
            .map(move |it| (process, it))
    })
}

/// Refuses a renamed or merged consumer, unless `may_be_new` has its name. Warns if a new consumer only resembles a known one.
///
/// Call it before the runtime registers, or two new runtimes would make the new name known to each other.
pub(super) fn check(
    service: &str,
    own: &[ConsumerDescription],
    may_be_new: &[String],
    processes: &[Process],
) -> Result<(), ConsumerError> {
    let of_service = || known(processes).filter(|(process, _)| process.service == service);
    let lacks = |old: &ConsumerDescription| own.iter().all(|it| it.name != old.name);

    for consumer in own {
        // Only the handlers that are new to this name. A known consumer can have taken those of another one.
        let mut new = consumer.clone();
        let earlier = || {
            of_service()
                .filter(|(_, it)| it.name == consumer.name)
                .flat_map(|(_, it)| &it.handlers)
        };
        new.handlers
            .retain(|handler| earlier().all(|it| it.route() != handler.route()));
        let new = &new;
        // Which processes are alive does not matter. During a rolling deploy, the old consumer still runs.
        let is_renamed = |old| lacks(old) && !signatures(old).is_disjoint(&signatures(new));
        if let Some((_, ConsumerDescription { name: old, .. })) =
            of_service().find(|(_, old)| is_renamed(old))
            && !may_be_new.contains(&new.name)
        {
            let why = format!(
                "it has taken over handlers of consumer `{old}`, which this runtime lacks. It would repeat the effects of `{old}`. \
                 Keep the name `{old}`, or set `start_at`: `StartAt::Now` skips the messages that wait for `{old}`, and \
                 `StartAt::Beginning` handles all messages of the stream again. If the two only share a function's name, rename the function"
            );
            return Err(ConsumerError::new(&new.name, why));
        }
        let is_similar =
            |(process, old): &(&Process, &ConsumerDescription)| match process.service == service {
                true if lacks(old) => old
                    .handlers
                    .iter()
                    .any(|a| new.handlers.iter().any(|b| a.route() == b.route())),
                true => share_a_function(old, new) && !may_be_new.contains(&new.name),
                false => is_twin(old, new),
            };
        if let Some((process, old)) = known(processes).find(is_similar) {
            tracing::warn!(
                "consumer `{}` of service `{service}` has new handlers, and resembles consumer `{}` of service `{}`. If this is a rename \
                 by accident, stop this process and restore the name: old messages are handled again, or with `StartAt::Now`, \
                 waiting messages are skipped",
                new.name,
                old.name,
                process.service
            );
        }
    }
    Ok(())
}

/// Reports the consumers that this service has probably left behind under an earlier name. No process of that name can report them.
pub(super) fn abandoned(
    service: &str,
    own: &[ConsumerDescription],
    processes: &[Process],
) -> Option<Problem> {
    let has_ended = |name: &str| {
        processes
            .iter()
            .all(|it| it.service != name || it.heartbeat_age > Periods::current().inactive)
    };
    let (Process { service: old, .. }, _) = known(processes).find(|(process, old)| {
        process.service != service
            && has_ended(&process.service)
            && own.iter().any(|new| is_twin(old, new))
    })?;
    let names: BTreeSet<_> = known(processes)
        .filter(|(it, _)| it.service == *old)
        .map(|(_, it)| &*it.name)
        .collect();
    let error = format!(
        "service `{old}` has handlers of this service, and no process runs its consumers: `{}`. If `{old}` was renamed, run \
         `outbox remove-consumer --service {old} NAME` for each. Otherwise start it",
        Vec::from_iter(names).join("`, `")
    );
    Some(Problem::setting("rename", &error))
}
