//! The connections that all commands use.

use std::env;

use outbox_core::{Problem, store::Process};
use outbox_seaorm::admin::Overview;

use super::{
    error::Error,
    output::{Output, note, text::dim},
};
use crate::{admin::Admin, health::ProblemKind};

pub(crate) struct Session<'a> {
    pub(crate) admin: Admin,
    pub(crate) out: &'a Output,
    /// The program with the flags that each command needs, such as `outbox --service shop`.
    pub(crate) program: &'a str,
    pub(crate) connections: Connections,
}

/// Known only to the program that has connected.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    pub(crate) database: Option<String>,
    pub(crate) broker: Option<String>,
    /// Why the session has the broker in the database instead of the service's.
    pub(crate) broker_error: Option<Error>,
}

impl Session<'_> {
    /// The processes of this service, in the order of their starts.
    pub(crate) async fn processes(&self) -> Result<Vec<Process>, Error> {
        let mut processes = self.admin.processes().await?;
        processes.retain(|process| process.service == self.admin.bus().service());
        Ok(processes)
    }

    pub(crate) async fn overview(&self) -> Overview {
        let mut overview = self.admin.overview().await;
        if let Some(error) = &self.connections.broker_error {
            // The failed connection is the reason for these.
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

    /// Names the service, its environment, its database and its broker.
    pub(crate) fn describe(&self, processes: &[Process]) -> String {
        let latest = processes.last().map(|process| &process.description);
        let recorded = latest.and_then(|it| Some(it.targets.first()?.broker.to_string()));
        let parts = [
            ("service", Some(self.admin.bus().service().to_owned())),
            ("environment", latest.and_then(|it| it.environment.clone())),
            ("database", self.connections.database.clone()),
            ("broker", self.connections.broker.clone().or(recorded)),
        ];
        let known = parts.map(|(name, value)| Some(format!("{name}: {}", value?)));
        known.into_iter().flatten().collect::<Vec<_>>().join(" | ")
    }

    pub(crate) async fn introduce(&self) {
        // The command itself reports an error of the database.
        let processes = self.processes().await.unwrap_or_default();
        note(dim(self.describe(&processes)));
    }
}

/// The name for the audit log.
pub(crate) fn operator() -> String {
    let names = ["OUTBOX_OPERATOR", "USER", "LOGNAME"];
    names
        .into_iter()
        .find_map(variable)
        .unwrap_or_else(|| "unknown".to_owned())
}

/// A variable that is set and not empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
