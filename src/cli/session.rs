//! Defines what all commands share: the administration API, the output, and the names of the servers.

use std::env;

use outbox_core::{Problem, store::Process};
use outbox_seaorm::admin::Overview;

use super::{
    error::CommandError,
    output::{Output, note, text::dim},
};
use crate::{admin::Admin, health::ProblemKind};

pub(crate) struct CommandSession<'a> {
    pub(crate) admin: Admin,
    pub(crate) out: &'a Output,
    /// The program with the flags that each command needs, such as `outbox --service shop`.
    pub(crate) program: &'a str,
    pub(crate) connections: Connections,
}

/// The servers to which the program `outbox` has connected. The fields are empty if the commands are part of a
/// service's program.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    pub(crate) database: Option<String>,
    pub(crate) broker: Option<String>,
    /// The error if connecting to the service's broker has failed. The session's `Admin` then falls back to the
    /// default, the broker in the database, so that commands which need only the tables still work.
    pub(crate) broker_error: Option<CommandError>,
}

impl CommandSession<'_> {
    /// Lists the processes of this service, in the order of their starts.
    pub(crate) async fn processes(&self) -> Result<Vec<Process>, CommandError> {
        let mut processes = self.admin.processes().await?;
        processes.retain(|process| process.service == self.admin.bus().service());
        Ok(processes)
    }

    /// Reads the overview. A failed connection to the broker becomes one of its problems.
    pub(crate) async fn overview(&self) -> Overview {
        let mut overview = self.admin.overview().await;
        if let Some(error) = &self.connections.broker_error {
            // Without its connection, the `Admin` reports problems of the kind `Unknown`, which only say that it lacks
            // the service's broker. The connection's error says why, so it replaces these problems.
            overview
                .problems
                .retain(|problem| problem.kind() != ProblemKind::Unknown);
            overview.problems.push(
                Problem::new(ProblemKind::Broker, "the broker cannot be read")
                    .with_error(&*error.message),
            );
            overview.problems = Problem::rank(overview.problems);
        }
        overview
    }

    /// Returns a line that names the service, its environment, its database and its broker.
    pub(crate) fn describe(&self, processes: &[Process]) -> String {
        let latest = processes.last().map(|process| &process.description);
        let recorded =
            latest.and_then(|description| Some(description.targets.first()?.broker.to_string()));
        let parts = [
            ("service", Some(self.admin.bus().service().to_owned())),
            (
                "environment",
                latest.and_then(|description| description.environment.clone()),
            ),
            ("database", self.connections.database.clone()),
            ("broker", self.connections.broker.clone().or(recorded)),
        ];
        let known = parts.map(|(name, value)| Some(format!("{name}: {}", value?)));
        known.into_iter().flatten().collect::<Vec<_>>().join(" | ")
    }

    /// Prints which service and servers the command works on, so that the operator notices a wrong environment.
    pub(crate) async fn introduce(&self) {
        // If the database fails, the command itself reports the error.
        let processes = self.processes().await.unwrap_or_default();
        note(dim(self.describe(&processes)));
    }
}

/// Returns the operator's name for the audit log.
pub(crate) fn operator() -> String {
    let names = ["OUTBOX_OPERATOR", "USER", "LOGNAME"];
    names
        .into_iter()
        .find_map(variable)
        .unwrap_or_else(|| "unknown".to_owned())
}

/// Returns the value of an environment variable, or `None` if the variable is not set or empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
