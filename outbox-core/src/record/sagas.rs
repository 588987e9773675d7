//! This module refuses a program that gives the events of a saga to another one, which would not find the open runs.

use super::program::{Program, ProgramConsumer, Usage};
use crate::{
    consumer::ConsumerError,
    store::{Process, RecordedHandler, ServiceRecord},
};

/// `record` already has the program's subjects, and not yet its handlers.
pub(super) fn compare(
    program: &Program,
    record: &ServiceRecord,
    processes: &[Process],
    usage: Option<&Usage>,
) -> Result<(), ConsumerError> {
    let handlers = || {
        program
            .consumers
            .iter()
            .flat_map(|consumer| &consumer.handlers)
    };
    let is_absent = |saga: &String| handlers().all(|handler| handler.saga.as_ref() != Some(saga));
    for consumer in &program.consumers {
        for handler in &consumer.handlers {
            for earlier in predecessors(handler, record) {
                let Some((new, old)) = handler
                    .saga
                    .as_ref()
                    .zip(earlier.saga.as_ref().filter(|old| is_absent(old)))
                else {
                    continue;
                };
                let is_open = usage.is_none_or(|usage| usage.open_sagas.contains(old));
                let why = if !is_declared(consumer, new, old) && !earlier.former_sagas.contains(new)
                {
                    format!(
                        "If `{old}` has no open sagas and no process, add `renamed_from = \"{old}\"` to `#[saga(..)]` instead"
                    )
                } else if is_open {
                    format!(
                        "`{old}` still has open sagas, which `outbox sagas list` shows. Rename it when they have ended"
                    )
                } else if can_start(&program.service, earlier, processes) {
                    format!(
                        "A process still runs `{old}`, and could start a saga. Stop it before this one starts"
                    )
                } else {
                    continue;
                };
                let events = handler.event_type.as_ref().unwrap_or(&handler.subject);
                return Err(ConsumerError::new(
                    &consumer.name,
                    format!(
                        "it gives `{events}` to the saga `{new}`, and the saga `{old}` has had these events, so a key could get a \
                         second saga. Keep `#[saga(name = \"{old}\")]`; the Rust type can have any name. {why}"
                    ),
                ));
            }
        }
    }
    Ok(())
}

/// Returns the handler's own entry. A new or moved handler has those for the same events in the same inbox instead.
fn predecessors<'a>(
    handler: &RecordedHandler,
    record: &'a ServiceRecord,
) -> Vec<&'a RecordedHandler> {
    if let Some(own) = record
        .handlers
        .iter()
        .find(|known| known.is_same(handler) && known.saga.is_some())
    {
        return vec![own];
    }
    let inbox = |of: &RecordedHandler| record.subjects.inbox(&of.consumer, &of.subject).to_owned();
    let same_events = record
        .handlers
        .iter()
        .filter(|known| known.takes_events_of(handler));
    same_events
        .filter(|known| inbox(known) == inbox(handler))
        .collect()
}

fn is_declared(consumer: &ProgramConsumer, new: &str, old: &str) -> bool {
    consumer
        .declared
        .renamed_sagas
        .get(new)
        .is_some_and(|declared| declared == old)
}

/// Returns whether a live process gives the events of `earlier` to its saga.
fn can_start(service: &str, earlier: &RecordedHandler, processes: &[Process]) -> bool {
    let live = processes
        .iter()
        .filter(|process| process.service == service && process.is_live());
    live.flat_map(|process| &process.description.consumers)
        .flat_map(RecordedHandler::all_of)
        .any(|running| running.saga == earlier.saga && running.takes_events_of(earlier))
}
