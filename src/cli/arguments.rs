//! Defines the commands and their flags.

#![expect(
    clippy::doc_paragraphs_missing_punctuation,
    reason = "the doc comments of clap's types are the command's help"
)]

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum, value_parser};

use outbox_core::store::Component;
use outbox_seaorm::admin::{MessageRef, MessageState, ReplayOptions};
use std::time::SystemTime;

use super::{
    change::ChangeFlags,
    input::parse_duration,
    selection::{FilterFlags, Limit, Messages},
    trace::SearchFlags,
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the problems, the outboxes and the consumers
    Status,
    /// Show the status every two seconds
    Watch,
    /// Look for problems, and say what to do
    Check,
    /// List the consumers. With a name, show its handlers, limits and failures
    Consumers {
        /// The consumer's name
        name: Option<String>,
    },
    /// List the processes of the service, with their problems
    Processes(Limit),
    /// List messages that are neither handled nor dead
    Messages {
        /// The state of the messages to list
        state: StateArgument,
        #[command(flatten)]
        filter: FilterFlags,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show where a message is, what has happened to it, and its causes and effects
    Trace {
        /// Any id of the message: a UUID, shipping:UUID, consumer:42 or outbox:17
        #[arg(required_unless_present = "key", conflicts_with = "key")]
        id: Option<MessageRef>,
        /// List the messages with this ordering key instead, the latest first, after their counts per subject and state
        #[arg(long)]
        key: Option<String>,
        #[command(flatten)]
        filter: SearchFlags,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show a dead, discarded, retrying, running, blocked or scheduled message
    Show {
        /// Any id of the message
        id: MessageRef,
        /// Also show its headers, payload and checkpoints, also of a waiting or handled message. They can contain personal data, so the audit log records this
        #[arg(long)]
        payload: bool,
    },
    /// End the delay of messages that wait for a retry
    Retry(MessageChange),
    /// Make dead letters of messages that wait for a retry
    DeadLetter(MessageChange),
    /// Publish scheduled events at another time
    Reschedule {
        /// The time from now, such as 0s, 10m or 2h
        #[arg(long = "in", value_name = "TIME", value_parser = parse_duration)]
        delay: Duration,
        #[command(flatten)]
        change: MessageChange,
    },
    /// List recurring events, and run one now
    #[command(subcommand)]
    Schedules(Schedules),
    /// Cancel messages that are scheduled, wait, retry or run
    ///
    /// `dead restore` undoes this for a message that has not started. A running handler ends within
    /// ten seconds. Other services still handle a message, unless it was scheduled
    Cancel {
        #[command(flatten)]
        change: MessageChange,
        /// Only messages in this state
        #[arg(long, conflicts_with = "ids")]
        state: Option<StateArgument>,
    },
    /// List, replay, edit and discard dead letters
    ///
    /// Dead letters are events that could not be published, and messages that could not be handled
    #[command(subcommand)]
    Dead(DeadCommand),
    /// List and stop replays of many dead letters
    #[command(subcommand)]
    Replays(Replays),
    /// List, show and erase sagas, which are processes of several steps
    #[cfg(feature = "sagas")]
    #[command(subcommand)]
    Sagas(Sagas),
    /// Pause a consumer or a relay in all processes, until it is resumed
    ///
    /// The pause begins within five seconds
    Pause(PauseTarget),
    /// Resume a consumer or a relay
    Resume(PauseTarget),
    /// End the report that a consumer has lost messages
    AcknowledgeLoss(ConsumerChange),
    /// Stop keeping and reporting the events of a subject that no consumer takes
    AcceptUnread(UnreadChange),
    /// Delete a consumer that is no longer in the code
    ///
    /// This deletes its pending messages, its position and its inbox
    RemoveConsumer(ConsumerChange),
    /// Unsubscribe a consumer from a subject whose handler is no longer in the code
    RemoveSubject(SubjectChange),
    /// Let a paused consumer handle its stream again, to rebuild a read model
    ///
    /// The plan says how far back the stream reaches, and which effects repeat. The consumer stays paused
    Reset(ResetChange),
    /// Make this database the owner of the service's consumers in NATS
    ///
    /// This is needed after the database was recreated or renamed. It includes the dead letters in NATS
    TakeOver(ChangeFlags),
    /// Forget the processes of a stopped service
    ///
    /// Other services in the database can then use another broker
    Forget(ChangeFlags),
    /// End a change of the broker, so that the named broker is refused
    ForgetBroker(BrokerChange),
    /// Prepare a copy of the database for staging, so that it cannot act for production
    ///
    /// This deletes the events, timers, waiting messages, dead letters and sagas of all services
    PrepareCopy(ChangeFlags),
    /// List what operators have done, and the results, the latest first
    Audit {
        /// Print the payload that a dead letter had before the edit with this number. The audit log records this
        #[arg(long, value_name = "ENTRY")]
        original: Option<i64>,
        #[command(flatten)]
        limit: Limit,
    },
    /// Create outbox's tables, or update them
    Migrate {
        /// Print the SQL for a new database, and change nothing
        #[arg(long, visible_alias = "dry-run")]
        print: bool,
    },
    /// Serve the dashboard to the browsers of this computer
    #[cfg(feature = "dashboard")]
    Dashboard {
        /// The port. By default a free one
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        port: u16,
    },
}

impl Command {
    /// Returns `true` if the command must fail when the broker cannot be reached. The other commands work without the
    /// broker, or report what they cannot see.
    pub(crate) const fn needs_broker(&self) -> bool {
        #[cfg(feature = "sagas")]
        if let Self::Sagas(_) = self {
            return false;
        }
        !matches!(
            self,
            Self::Status
                | Self::Watch
                | Self::Check
                | Self::Consumers { .. }
                | Self::Processes(_)
                | Self::Messages {
                    state: StateArgument::Retrying
                        | StateArgument::Running
                        | StateArgument::Blocked
                        | StateArgument::Scheduled,
                    ..
                }
                | Self::Pause(_)
                | Self::Resume(_)
                | Self::Forget(_)
                | Self::Audit { .. }
                | Self::Dead(_)
                | Self::Replays(_)
                | Self::Schedules(Schedules::List)
                | Self::Show { .. }
        )
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum DeadCommand {
    /// List dead letters, the oldest first
    List(Listing),
    /// Count dead letters by cause
    Causes(Listing),
    /// Publish or deliver dead letters again. With a filter, three are replayed first, and the others only if these succeed
    Replay {
        #[command(flatten)]
        change: MessageChange,
        #[command(flatten)]
        pace: Pace,
    },
    /// Replace the payload or the headers of a dead letter, and replay it
    Edit {
        #[command(flatten)]
        edit: EditFlags,
        #[command(flatten)]
        options: ChangeFlags,
    },
    /// Let later messages of their keys pass dead letters. The dead letters stay
    Release(MessageChange),
    /// Delete dead letters. They can be restored for seven days
    Discard(MessageChange),
    /// List the discarded and cancelled messages that can be restored, the latest first
    Discarded(Listing),
    /// Undo a discard or a cancellation: a discarded message is a dead letter again, and a cancelled one continues
    Restore(MessageChange),
    /// Delete discarded messages and their originals. This cannot be undone
    ///
    /// An id can also name a dead letter, or a message that was edited or erased before
    Erase(MessageChange),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Schedules {
    /// List the schedules, with their last and next run
    List,
    /// Publish the event of a schedule now. Its next period stays as it is
    Run {
        /// The schedule's name
        name: String,
        #[command(flatten)]
        options: ChangeFlags,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Replays {
    /// List the running replays and the latest ones
    List(Limit),
    /// Show the result for each dead letter of a replay
    Show {
        /// The replay's number
        id: i64,
        #[command(flatten)]
        limit: Limit,
    },
    /// Stop a replay. The dead letters that it has not replayed are unchanged
    Stop {
        /// The replay's number
        id: i64,
        #[command(flatten)]
        options: ChangeFlags,
    },
}

#[cfg(feature = "sagas")]
#[derive(Debug, Subcommand)]
pub(crate) enum Sagas {
    /// Count the open sagas by name
    Count,
    /// List the open sagas, the oldest first
    List {
        /// List only the sagas of this name
        name: Option<String>,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show the deadlines, the open steps and the messages of an open or ended saga
    Show {
        #[command(flatten)]
        saga: SagaChoice,
        /// Also show its state. It can contain personal data, so the audit log records this
        #[arg(long)]
        state: bool,
    },
    /// Delete the state of a saga. An open saga ends without a compensation. This cannot be undone
    Erase {
        #[command(flatten)]
        saga: SagaChoice,
        #[command(flatten)]
        options: ChangeFlags,
    },
    /// Stop waiting for the callers' requests of one type that have no outcome. This cannot be undone
    ForgetRequests {
        /// The type of the requests
        event_type: String,
        #[command(flatten)]
        options: ChangeFlags,
    },
}

#[cfg(feature = "sagas")]
#[derive(Debug, Args)]
pub(crate) struct SagaChoice {
    /// The saga's name
    name: String,
    /// The saga's key
    key: String,
}

#[cfg(feature = "sagas")]
impl SagaChoice {
    pub(crate) fn reference(&self) -> crate::admin::SagaRef {
        crate::admin::SagaRef::new(&self.name, &self.key)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Listing {
    #[command(flatten)]
    pub(crate) filter: FilterFlags,
    #[command(flatten)]
    pub(crate) limit: Limit,
}

#[derive(Debug, Args)]
pub(crate) struct MessageChange {
    #[command(flatten)]
    pub(crate) messages: Messages,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ConsumerChange {
    /// The consumer's name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

#[derive(Debug, Args)]
pub(crate) struct BrokerChange {
    /// The broker, as `outbox check` prints it, such as `database` or `nats/staging`
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

#[derive(Debug, Args)]
pub(crate) struct UnreadChange {
    /// The subject, as `outbox check` prints it. It can have the wildcards `*` and `>`
    pub(crate) subject: String,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

#[derive(Debug, Args)]
pub(crate) struct SubjectChange {
    /// The consumer's name
    pub(crate) consumer: String,
    /// The subject, as `outbox check` prints it
    pub(crate) subject: String,
    /// Also discard the subject's dead letters, which releases their keys
    #[arg(long)]
    pub(crate) discard: bool,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ResetChange {
    /// The consumer's name
    pub(crate) consumer: String,
    /// Only the messages since this age or time in UTC, such as 2h or 2026-01-31T12:00:00Z. Default: all
    #[arg(long, value_name = "TIME", value_parser = parse_past)]
    pub(crate) since: Option<SystemTime>,
    /// Also reset if the stream no longer has the first of these messages
    #[arg(long)]
    pub(crate) allow_gap: bool,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

fn parse_past(text: &str) -> Result<SystemTime, String> {
    let by_age = parse_duration(text)
        .ok()
        .and_then(|age| SystemTime::now().checked_sub(age));
    let time = by_age.or_else(|| humantime::parse_rfc3339_weak(text).ok());
    time.map(|time| time.max(SystemTime::UNIX_EPOCH))
        .ok_or_else(|| {
            "write an age such as 2h, with `m` for minutes, or a time in UTC such as 2026-01-31T12:00:00Z".to_owned()
        })
}

#[derive(Debug, Args)]
pub(crate) struct Pace {
    /// Replay all without testing three first
    #[arg(long, conflicts_with = "ids")]
    no_canary: bool,
    /// The most dead letters to replay per second. Default 200
    #[arg(long, conflicts_with = "ids", value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    per_second: Option<u32>,
    /// Return after the first three dead letters have been tested. The replay continues in the background
    #[arg(long, conflicts_with = "ids")]
    pub(crate) detach: bool,
}

impl Pace {
    pub(crate) fn options(&self) -> ReplayOptions {
        let mut options = ReplayOptions::default();
        options.per_second = self.per_second.unwrap_or(options.per_second);
        if self.no_canary {
            options.canary = 0;
        }
        options
    }
}

#[derive(Debug, Args)]
pub(crate) struct PauseTarget {
    /// The consumer's name
    #[arg(required_unless_present = "relay", conflicts_with = "relay")]
    consumer: Option<String>,
    /// Choose the relay of this target instead of a consumer
    #[arg(long, value_name = "TARGET", num_args = 0..=1, default_missing_value = "default")]
    relay: Option<String>,
    #[command(flatten)]
    pub(crate) options: ChangeFlags,
}

impl PauseTarget {
    pub(crate) fn component(&self) -> Component {
        match &self.relay {
            Some(target) => Component::Relay(target.clone()),
            None => Component::Consumer(self.consumer.clone().unwrap_or_default()),
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum StateArgument {
    /// They wait in the outbox, in a backlog or for a replay, and are in no other state
    Waiting,
    /// A handler has failed, or the broker has refused the event
    Retrying,
    /// A handler runs them. One with a transaction shows after five to ten seconds
    Running,
    /// They wait for an earlier message of their key, or for their stream
    Blocked,
    /// They were published with a delay
    Scheduled,
}

impl From<StateArgument> for MessageState {
    fn from(state: StateArgument) -> Self {
        match state {
            StateArgument::Waiting => Self::Waiting,
            StateArgument::Retrying => Self::Retrying,
            StateArgument::Running => Self::Running,
            StateArgument::Blocked => Self::Blocked,
            StateArgument::Scheduled => Self::Scheduled,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct EditFlags {
    /// Any id of the dead letter
    pub(crate) id: MessageRef,
    /// The file with the new payload. By default the standard input, unless headers are changed
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
    /// Add or replace a header, such as tenant=acme
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Remove a header
    #[arg(long = "remove-header", value_name = "NAME")]
    pub(crate) removed_headers: Vec<String>,
}

fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once('=')
        .ok_or("write NAME=VALUE, such as tenant=acme")?;
    Ok((name.to_owned(), value.to_owned()))
}
