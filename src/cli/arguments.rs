//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use outbox::{DeadLetterFilter, DeadLetterId, HeldReason, Part};
use uuid::Uuid;

const AFTER: &str = "\
Environment:
  DATABASE_URL     the service's database: postgres://.., mysql://.. or sqlite://..
  NATS_URL         the NATS servers, if the events go through NATS
  OUTBOX_SERVICE   the default of --service
  OUTBOX_OPERATOR  your name for the journal, by default that of the system's user

Exit codes: 0 done, 1 failed, 2 wrong usage, 3 `check` or `contract` found a problem";

/// Shows which messages wait or fail, and why. Replays and discards dead letters.
///
/// It connects to the database and the broker itself, so it works while the services are down.
#[derive(Debug, Parser)]
#[command(name = "outbox", version, after_help = AFTER)]
pub(crate) struct Arguments {
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// The service. By default the only one that has run in the database
    #[arg(long, global = true)]
    pub(crate) service: Option<String>,
    /// The namespace in NATS. By default the one that the service has recorded in the database
    #[arg(long, global = true)]
    pub(crate) namespace: Option<String>,
    /// The target: a named outbox
    #[arg(long, global = true, default_value = "default")]
    pub(crate) target: String,
    /// The schema of the tables
    #[arg(long, global = true)]
    pub(crate) schema: Option<String>,
    /// The prefix of the table names
    #[arg(long, global = true, default_value = "")]
    pub(crate) prefix: String,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show what waits, what is held, and how far the consumers are
    Status,
    /// Show the status every two seconds
    Watch,
    /// Show where a message is, and what happened to it
    Trace {
        /// The message's id
        #[arg(required_unless_present = "key", conflicts_with = "key")]
        id: Option<Uuid>,
        /// List messages with this ordering key instead
        #[arg(long)]
        key: Option<String>,
    },
    /// List held events: those that the relay has set aside
    Held {
        /// retrying (refused by the broker), blocked (waits for an earlier event), scheduled (delayed), dead (given up)
        #[arg(long)]
        reason: Option<HeldReason>,
    },
    /// Publish a delayed event at another time, or never
    Delayed {
        /// Its number: 17 if `outbox held` shows outbox:17
        id: i64,
        /// Publish it in so many seconds. 0 publishes it now
        #[arg(long, required_unless_present = "cancel", conflicts_with = "cancel")]
        seconds: Option<u64>,
        /// Delete it
        #[arg(long)]
        cancel: bool,
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Dead letters: events that could not be published, and messages that could not be handled
    #[command(subcommand)]
    Dead(Dead),
    /// Pause a consumer or the relay in all processes, until it is resumed. Takes up to five seconds
    Pause(Paused),
    /// Resume a consumer or the relay
    Resume(Paused),
    /// Make this database the owner of the service's consumers and dead letters in NATS, after the database was recreated or renamed
    TakeOver {
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Delete a consumer that is no longer in the code: its waiting messages, its position and its inbox. Its dead letters stay
    RemoveConsumer {
        /// The consumer's name
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Forget the processes of a stopped service, so that other services in the database can use another broker
    Forget {
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// List what operators have done, the latest first
    Journal {
        /// Print the old body of an edited dead letter. The value is the number of the journal entry
        #[arg(long)]
        original: Option<i64>,
    },
    /// Create the tables, or update them
    Migrate {
        /// Print the SQL instead of running it
        #[arg(long)]
        print: bool,
    },
    /// Serve the dashboard to the browsers of this computer
    Dashboard {
        /// The port. By default a free one
        #[arg(long, default_value_t = 0)]
        port: u16,
    },
    /// Look for problems, and say what to do
    Check {
        /// Also check that NATS lets the service of this AsyncAPI document publish and read its events. Set `NATS_URL` with the
        /// service's own user
        #[arg(long)]
        contract: Option<PathBuf>,
    },
    /// Compare the contracts of two services: whether a consumer can read what a service publishes. Needs no database
    Contract {
        /// The AsyncAPI document of the service that publishes
        publisher: PathBuf,
        /// The AsyncAPI document of the service that handles the events
        consumer: PathBuf,
    },
    /// Print the completions of a shell
    Completions {
        /// The shell
        shell: Shell,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Dead {
    /// List dead letters
    List(Filter),
    /// Count dead letters by cause
    Causes(Filter),
    /// Show a dead letter with its headers
    Show {
        /// Such as consumer:42 or outbox:17
        id: DeadLetterId,
        /// Show the body, too. It can contain personal data
        #[arg(long)]
        payload: bool,
    },
    /// Publish or deliver dead letters again. With a filter, three are replayed first, and the others only if
    /// these succeed. If you interrupt the command, a running service continues the replay
    Replay {
        #[command(flatten)]
        which: Which,
        /// Replay all without trying a few first
        #[arg(long)]
        no_trial: bool,
        /// How many to replay per second
        #[arg(long, default_value_t = 200)]
        per_second: u32,
    },
    /// List replays of many dead letters. With a number, show the result for each dead letter, if it is known
    Replays {
        /// The number of a replay
        id: Option<i64>,
        /// Stop this replay. To continue, start it again
        #[arg(long, requires = "id")]
        stop: bool,
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Handle or publish the later messages of a key although a dead letter blocks it. The dead letter stays
    Release {
        /// Such as ordered:42 or outbox:17
        id: DeadLetterId,
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Read a new body for a dead letter from the standard input, and replay it
    Edit {
        /// Such as consumer:42 or outbox:17
        id: DeadLetterId,
        /// Why, for the journal
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Delete dead letters
    Discard {
        #[command(flatten)]
        which: Which,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Paused {
    /// The consumer's name
    #[arg(required_unless_present = "relay", conflicts_with = "relay")]
    consumer: Option<String>,
    /// The relay of the target
    #[arg(long)]
    relay: bool,
    /// Why, for the journal
    #[arg(long, default_value = "")]
    pub(crate) why: String,
}

impl Paused {
    pub(crate) fn part(&self, target: &str) -> Part {
        match &self.consumer {
            Some(name) => Part::Consumer(name.clone()),
            None => Part::Relay(target.to_owned()),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Filter {
    /// Only those of this consumer
    #[arg(long)]
    pub(crate) consumer: Option<String>,
    /// Only those with this cause: the code that `outbox dead causes` shows, such as 1234abcd
    #[arg(long)]
    pub(crate) cause: Option<String>,
}

impl Filter {
    pub(crate) fn letters(&self) -> DeadLetterFilter {
        DeadLetterFilter {
            consumer: self.consumer.clone(),
            cause: self.cause.clone(),
            ..DeadLetterFilter::default()
        }
    }
}

/// Some dead letters by their ids, or all that match.
#[derive(Debug, Args)]
pub(crate) struct Which {
    /// Such as consumer:42 or outbox:17
    #[arg(required_unless_present_any = ["consumer", "cause", "all"], conflicts_with_all = ["consumer", "cause", "all"])]
    pub(crate) ids: Vec<DeadLetterId>,
    #[command(flatten)]
    pub(crate) filter: Filter,
    /// All dead letters
    #[arg(long, conflicts_with_all = ["consumer", "cause"])]
    pub(crate) all: bool,
    /// Why, for the journal
    #[arg(long, default_value = "")]
    pub(crate) why: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Show the dead letters, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_arguments_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn what_many_letters_are_meant_for_is_said_once() {
        let parse = |line: &str| Arguments::try_parse_from(line.split(' ')).is_ok();
        for line in [
            "outbox dead replay consumer:1 outbox:2",
            "outbox dead replay --consumer shipping --cause 1234abcd --yes",
            "outbox dead discard --all --dry-run",
        ] {
            assert!(parse(line), "{line}");
        }
        for line in [
            "outbox dead replay",
            "outbox dead replay consumer:1 --all",
            "outbox dead discard --all --consumer shipping",
            "outbox dead show 17",
            "outbox held --reason tired",
            "outbox pause",
            "outbox pause shipping --relay",
        ] {
            assert!(!parse(line), "{line}");
        }
    }
}
