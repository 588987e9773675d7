//! Describes each table in a comment, for a database administrator who does not know outbox.

use crate::db::tables::Table;

/// Returns the comment of `table` as an SQL literal.
pub(super) fn of(table: &Table) -> String {
    let rows = match table.kind {
        "outbox_migration" => "the version of each table",
        "outbox_installation" => "the id that tells brokers which database a consumer belongs to",
        "outbox_process" => "running and recently stopped processes, with their heartbeats",
        "outbox_event" => {
            "committed events that are not published yet. Deleting a row loses its event"
        }
        "outbox_held" => {
            "scheduled, retrying, blocked, dead and discarded events. Deleting a row loses its event"
        }
        "outbox_timer" => "the names of scheduled events",
        "outbox_schedule" => "recurring events, each with its latest period",
        "outbox_confirmed" => {
            "published events, kept for some minutes in case the broker loses them"
        }
        "outbox_lease" => "which process publishes the events, and which one fills a queue",
        "outbox_inbox" => {
            "handled messages. After a row is deleted, its message can be handled twice"
        }
        "outbox_attempt" => "failed and unfinished attempts to handle a message",
        "outbox_entity_version" => "the last version of each entity that a consumer has applied",
        "outbox_job" => {
            "the checkpoints of long jobs, and cancellations. Deleting a checkpoint repeats its chunks"
        }
        "outbox_stream" => "the message counter of the broker in the database",
        "outbox_stream_message" => {
            "recent messages, for consumers that are added later or run on every instance"
        }
        "outbox_queue" => "the subjects and the position of each queue",
        "outbox_queue_message" => {
            "messages that a consumer has not acknowledged. Deleting a row loses its message"
        }
        "outbox_queue_claim" => "messages that a consumer has read, and when they are redelivered",
        "outbox_dead_letter" => {
            "messages that could not be handled: dead, replaying and discarded ones"
        }
        "outbox_audit_log" => "the actions of operators",
        "outbox_audit_message" => "the messages of each action",
        "outbox_pause" => "paused consumers and relays",
        "outbox_consumer" => {
            "the subjects of each consumer, and the inboxes of moved handlers. Deleting a row can repeat effects"
        }
        "outbox_service" => {
            "the brokers and handlers that each service has had. Deleting a row turns checks of the start off"
        }
        "outbox_loss" => "messages that the broker has deleted before a consumer handled them",
        "outbox_saga" => {
            "the states of sagas, and the replies to requests. Deleting a row loses its saga"
        }
        _ => return "''".to_owned(),
    };
    format!("'outbox (messaging library): {rows}.'")
}
