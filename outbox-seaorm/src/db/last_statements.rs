//! Runs the statements that precede a COMMIT: the checks of the transaction, and the [renumbering](super::keyed_events) of its
//! events.

use std::{collections::HashSet, time::Duration};

use sea_orm::{ConnectionTrait, DbErr, Statement};
use uuid::Uuid;

use super::{
    dialect::{Dialect, KeyedInsert, KeyedRow, UnseenEvents},
    driver::AnyTransaction,
    echo,
    error::code,
    keyed_events::KeyedEvents,
    pools::Pools,
    rows::read_all,
};

/// The length of a text, in bytes, above which it takes no further statement. MySQL limits the size of a packet.
const LONG_TEXT: usize = 256 << 10;
const MONITOR_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct LastStatements {
    checks: Vec<String>,
    /// The INSERTs to renumber, in their order.
    inserts: Vec<KeyedInsert>,
}

impl LastStatements {
    pub(crate) fn renumbering(events: &KeyedEvents) -> Self {
        Self {
            checks: Vec::new(),
            inserts: events.take_overtakable(),
        }
    }

    /// Lets `check` run first.
    pub(crate) fn after(mut self, check: impl Into<String>) -> Self {
        self.checks.insert(0, check.into());
        self
    }

    pub(crate) const fn renumbers(&self) -> bool {
        !self.inserts.is_empty()
    }

    /// Returns all statements, for a database whose renumbering finds [unseen events](UnseenEvents) itself.
    pub(super) fn into_text(mut self, dialect: &dyn Dialect) -> String {
        let renumbering = self.renumber(dialect);
        self.checks.extend(renumbering);
        self.checks.join("; ")
    }

    /// Runs the statements with an [echo]. They take one round trip, unless their text is very long, or the transaction
    /// can have [unseen events](UnseenEvents).
    pub(super) async fn run(mut self, pools: &Pools, tx: &AnyTransaction) -> Result<(), DbErr> {
        let dialect = pools.dialect();
        let unseen = dialect.renumbering().and_then(|it| it.unseen);
        let mut statements = std::mem::take(&mut self.checks);
        if let Some(unseen) = unseen {
            let queries = self
                .by_table()
                .map(|inserts| visible(pools, unseen, inserts));
            statements.extend(queries.map(|query| (unseen.fail_if_any)(&query)));
        }
        statements.extend(self.renumber(dialect));
        match (run_texts(tx, &statements).await, unseen) {
            (Err(error), Some(unseen))
                if self.renumbers() && code(&error).as_ref() == Some(&unseen.failure) =>
            {
                Box::pin(self.add_unseen(pools, tx, unseen)).await?;
                run_texts(tx, &self.renumber(dialect)).await
            }
            (done, _) => done,
        }
    }

    fn by_table(&mut self) -> impl Iterator<Item = &[KeyedInsert]> {
        // The sort is stable, so INSERTs without a known number keep their order.
        self.inserts
            .sort_by(|a, b| (&a.table.name, a.first_seq).cmp(&(&b.table.name, b.first_seq)));
        self.inserts.chunk_by(|a, b| a.table == b.table)
    }

    fn renumber(&mut self, dialect: &dyn Dialect) -> Vec<String> {
        let Some(renumbering) = dialect.renumbering() else {
            return Vec::new();
        };
        self.by_table().flat_map(renumbering.statements).collect()
    }

    /// Adds the events that SQL has written in `tx`: those that `tx` sees, and another connection does not.
    async fn add_unseen(
        &mut self,
        pools: &Pools,
        tx: &AnyTransaction,
        unseen: &UnseenEvents,
    ) -> Result<(), DbErr> {
        let mut added = Vec::new();
        for inserts in self.by_table() {
            let query =
                Statement::from_string(tx.get_database_backend(), visible(pools, unseen, inserts));
            let visible: Vec<i64> = read_all(&tx.query_all_raw(query).await?, |row| row.get("id"))?;
            let (Some(first), Some(last)) = (visible.iter().min(), visible.iter().max()) else {
                continue;
            };
            let table = &inserts[0].table;
            let committed =
                format!("SELECT seq AS id FROM {table} WHERE seq BETWEEN {first} AND {last}");
            let committed =
                HashSet::<i64>::from_iter(pools.monitor.query(MONITOR_TIMEOUT, &committed).await?);
            let own = visible.into_iter().filter(|seq| !committed.contains(seq));
            added.extend(own.map(|seq| KeyedInsert {
                table: table.clone(),
                first_seq: seq.cast_unsigned(),
                rows: vec![KeyedRow {
                    id: Uuid::nil(),
                    offset: 0,
                }],
                owner: None,
            }));
        }
        self.inserts.append(&mut added);
        Ok(())
    }
}

fn visible(pools: &Pools, unseen: &UnseenEvents, inserts: &[KeyedInsert]) -> String {
    // The other writers of a busy key can have all connections of a shared pool. So their events must not need a second one.
    let of_sql = if pools.shared() {
        " AND service IS NULL"
    } else {
        ""
    };
    (unseen.visible)(inserts) + of_sql
}

async fn run_texts(tx: &AnyTransaction, statements: &[String]) -> Result<(), DbErr> {
    let mut text = String::new();
    for statement in statements {
        if text.len() > LONG_TEXT {
            echo::run(tx, &std::mem::take(&mut text)).await?;
        }
        let separator = if text.is_empty() { "" } else { "; " };
        text.extend([separator, statement]);
    }
    if text.is_empty() {
        return Ok(());
    }
    echo::run(tx, &text).await
}
