//! Counts the connections of the nodes. With three services, each slot has a database user.

use std::{collections::BTreeMap, time::Duration};

use sea_orm::{ConnectionTrait, DbErr, Statement};
use tokio::time::sleep;

use super::{service::Service, world::World};
use crate::Database;

/// The default limit of outbox, and the size of a node's own pool.
const OF_OUTBOX: i64 = 14;
const OF_APPLICATION: i64 = 10;
/// The server counts the sessions of a killed node for a moment. So only an excess in so many counts in a row is a violation.
const COUNTS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(500);

/// The counts of one storm, by the name of the counted connections.
#[derive(Debug, Default)]
pub(super) struct ConnectionWatch {
    pub(super) peaks: BTreeMap<String, i64>,
    pub(super) violations: Vec<String>,
    /// Nodes without a slot of their own. They can be clients of the pooler.
    pub(super) further_nodes: usize,
    excesses: BTreeMap<String, u32>,
}

impl ConnectionWatch {
    pub(super) async fn run(&mut self, world: &World) -> ! {
        loop {
            // The count fails while the server restarts.
            for (name, open, limit) in count(world, self.further_nodes).await.unwrap_or_default() {
                let excesses = self.excesses.entry(name.clone()).or_default();
                *excesses = if open > limit { *excesses + 1 } else { 0 };
                if *excesses == COUNTS {
                    self.violations.push(format!(
                        "{name}: {open} connections, above the limit of {limit}"
                    ));
                }
                let peak = self.peaks.entry(name).or_default();
                *peak = open.max(*peak);
            }
            sleep(PAUSE).await;
        }
    }
}

/// Names, open connections and limits.
async fn count(world: &World, further_nodes: usize) -> Result<Vec<(String, i64, i64)>, DbErr> {
    let both = OF_OUTBOX + OF_APPLICATION;
    let clients = world
        .way_of(Service::Branch)
        .map_or(0, |proxy| proxy.connections().cast_signed());
    let mut counts = vec![(
        "the pooler's clients".to_owned(),
        clients,
        both * world.settings.slots + OF_OUTBOX * i64::try_from(further_nodes).unwrap_or_default(),
    )];
    let (sql, limit) = match world.db.kind {
        Database::Sqlite => return Ok(counts),
        Database::Postgres => (
            "SELECT usename::text, COUNT(*) FROM pg_stat_activity \
             WHERE usename LIKE 'node%' AND application_name LIKE 'outbox %' AND backend_type = 'client backend' GROUP BY 1",
            OF_OUTBOX,
        ),
        // The list does not tell the two pools apart.
        _ => (
            "SELECT CAST(user AS CHAR), COUNT(*) FROM information_schema.processlist WHERE user LIKE 'node%' GROUP BY 1",
            both,
        ),
    };
    let db = &world.db.connection;
    for row in db
        .query_all_raw(Statement::from_string(db.get_database_backend(), sql))
        .await?
    {
        counts.push((row.try_get_by_index(0)?, row.try_get_by_index(1)?, limit));
    }
    Ok(counts)
}
