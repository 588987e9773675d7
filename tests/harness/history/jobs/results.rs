//! The tables of the jobs, and what must be true of their rows. No fault excuses a violation here.

use std::time::{SystemTime, UNIX_EPOCH};

use sea_orm::{DatabaseConnection, DbErr};

use crate::history::shop::numbers;

/// The publisher writes `edits`, `exports` and `imports`. The handlers write `refreshes`, `exported` and `chunks`.
pub(crate) const TABLES: [&str; 10] = [
    "CREATE TABLE edits (number BIGINT NOT NULL PRIMARY KEY, part BIGINT NOT NULL, written_at BIGINT NOT NULL)",
    "CREATE TABLE refreshes (number BIGINT NOT NULL, part BIGINT NOT NULL, seen BIGINT NOT NULL, began_at BIGINT NOT NULL)",
    "CREATE TABLE exports (number BIGINT NOT NULL PRIMARY KEY)",
    "CREATE TABLE exported (number BIGINT NOT NULL)",
    "CREATE TABLE imports (number BIGINT NOT NULL PRIMARY KEY, state VARCHAR(16) NOT NULL, last_chunk BIGINT)",
    "CREATE TABLE chunks (number BIGINT NOT NULL, chunk BIGINT NOT NULL)",
    "CREATE INDEX chunks_by_number ON chunks (number)",
    "CREATE INDEX edits_of_part ON edits (part)",
    "CREATE INDEX refreshes_of_part ON refreshes (part)",
    "CREATE INDEX exported_by_number ON exported (number)",
];

/// A query for numbers that must not exist in the end.
pub(crate) struct Defect {
    pub(crate) name: &'static str,
    pub(crate) sql: &'static str,
}

pub(super) const STALE_PARTS: Defect = Defect {
    name: "parts without a run after their last commit",
    sql: "SELECT part AS number \
          FROM (SELECT part, COUNT(*) AS total, MAX(written_at) AS written_at FROM edits GROUP BY part) AS e \
          WHERE NOT EXISTS \
          (SELECT 1 FROM refreshes AS r WHERE r.part = e.part AND r.seen = e.total AND r.began_at > e.written_at)",
};

/// These defects are work that is left, until the history has come to rest.
pub(crate) const UNFINISHED: [Defect; 4] = [
    STALE_PARTS,
    Defect {
        name: "imports that are neither complete nor cancelled",
        sql: "SELECT number FROM imports WHERE state <> 'cancelled' \
              AND (SELECT COUNT(DISTINCT chunk) FROM chunks WHERE chunks.number = imports.number) < 6",
    },
    Defect {
        name: "exports without an effect",
        sql: "SELECT number FROM exports WHERE NOT EXISTS (SELECT 1 FROM exported WHERE exported.number = exports.number)",
    },
    Defect {
        name: "dead letters of jobs",
        sql: "SELECT number FROM outbox_dead_letter WHERE subject LIKE 'shop.jobs.%' AND state IN ('dead', 'replaying')",
    },
];

const SURPLUS: [Defect; 4] = [
    Defect {
        name: "imports with several effects of one chunk",
        sql: "SELECT number FROM chunks GROUP BY number, chunk HAVING COUNT(*) > 1",
    },
    Defect {
        name: "imports with a chunk after their cancellation",
        sql: "SELECT imports.number FROM imports JOIN chunks ON chunks.number = imports.number WHERE chunk > last_chunk",
    },
    Defect {
        name: "jobs with several effects",
        sql: "SELECT number FROM (SELECT number FROM exported UNION ALL SELECT number FROM refreshes) AS effect \
              GROUP BY number HAVING COUNT(*) > 1",
    },
    Defect {
        name: "effects without a committed job",
        sql: "SELECT number FROM exported WHERE number NOT IN (SELECT number FROM exports) \
              UNION ALL SELECT number FROM refreshes WHERE number NOT IN (SELECT number FROM edits)",
    },
];

/// The time in the tables. All processes of a history have the same clock.
pub(super) fn now_in_micros() -> u128 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_micros()
}

pub(super) async fn check(
    db: &DatabaseConnection,
    violations: &mut Vec<String>,
) -> Result<(), DbErr> {
    for defect in UNFINISHED.iter().chain(&SURPLUS) {
        for number in numbers(db, defect.sql).await? {
            violations.push(format!("{}: {number}", defect.name));
        }
    }
    Ok(())
}
