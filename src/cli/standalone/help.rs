//! Lays out `outbox --help`: the commands in groups, and only the most common options.
//!
//! clap cannot group subcommands, so this module writes the list into a help template.

use clap::Command;

/// The headings, each with its commands. The commands that no group names follow under [`LAST_HEADING`].
const GROUPS: [(&str, &[&str]); 3] = [
    (
        "Inspect",
        &[
            "status",
            "watch",
            "check",
            "dashboard",
            "consumers",
            "processes",
            "messages",
            "trace",
            "show",
            "sagas",
            "audit",
        ],
    ),
    (
        "Repair messages",
        &[
            "retry",
            "dead-letter",
            "dead",
            "replays",
            "schedules",
            "reschedule",
            "cancel",
        ],
    ),
    (
        "Control consumers and relays",
        &[
            "pause",
            "resume",
            "reset",
            "acknowledge-loss",
            "accept-unread",
            "remove-subject",
            "remove-consumer",
            "forget-broker",
        ],
    ),
];
const LAST_HEADING: &str = "Set up";

/// The width of the column with the names of commands and options.
const NAME_WIDTH: usize = 18;

const OPTIONS: [(&str, &str); 3] = [
    ("--json", "Print JSON, one object per line"),
    (
        "--service NAME",
        "The service. By default the only one that has run in the database",
    ),
    ("-V, --version", "Print the version"),
];

const FOOTER: &str = "\
Set DATABASE_URL. `outbox status --help` lists the other variables, and the options for NATS.
Exit codes: 0 done, 1 failed or unknown, 2 wrong usage, 3 a check has found a problem";

const ENVIRONMENT: &str = "\
Environment:
  DATABASE_URL     the service's database: postgres://.., mysql://.. or sqlite://..
  NATS_URL         the NATS servers. Without it, commands only read from those that the database names
  OUTBOX_OPERATOR  your name for the audit log. By default that of the system's user
  NATS_PASSWORD, NATS_TOKEN, NATS_NKEY_SEED, NATS_CREDS_TEXT
                   a secret for NATS";

/// Replaces the help of `program`. The help of each command still lists all options.
pub(super) fn with_groups(program: Command) -> Command {
    let mut sections = Vec::new();
    for (heading, names) in GROUPS {
        // A command is missing if its feature is off.
        let commands = names
            .iter()
            .filter_map(|name| program.find_subcommand(name));
        sections.push(section(&program, heading, commands.map(command_line)));
    }
    let is_grouped = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    let others = program
        .get_subcommands()
        .filter(|command| !is_grouped(command.get_name()));
    sections.push(section(&program, LAST_HEADING, others.map(command_line)));
    let options = OPTIONS
        .into_iter()
        .map(|(name, text)| line(&program, name, text));
    sections.push(section(&program, "Options", options));

    let template = format!(
        "{{about}}\n{{usage-heading}} {{usage}}\n\n{}\n{FOOTER}",
        sections.join("\n")
    );
    program
        .help_template(template)
        .mut_subcommand("status", |status| status.after_long_help(ENVIRONMENT))
}

fn section(program: &Command, heading: &str, lines: impl Iterator<Item = String>) -> String {
    let style = program.get_styles().get_header();
    format!("{style}{heading}:{style:#}\n{}", lines.collect::<String>())
}

fn command_line(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string);
    line(command, command.get_name(), &about.unwrap_or_default())
}

fn line(command: &Command, name: &str, text: &str) -> String {
    let style = command.get_styles().get_literal();
    format!("  {style}{name:NAME_WIDTH$}{style:#}{text}\n")
}
