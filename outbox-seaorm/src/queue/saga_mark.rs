//! Names the marks of sagas in the claims' column `job_hash`. `delivery/saga_start.rs` describes their use.
//!
//! A saga's messages never replace each other, so they need no hash in that column.
//!
//! | `job_hash` | the message |
//! |---|---|
//! | a saga's number | can start that saga |
//! | the negative number | waits for the start of that saga |
//! | NULL | does neither |

use crate::db::dialect::{Fragment, sql};

/// The highest number of a saga.
const MAX_NUMBER: i64 = 1 << 24;

/// The number by which claims name a saga, from 1 to [`MAX_NUMBER`].
#[derive(Clone, Copy)]
pub(crate) struct SagaMark(i64);

impl SagaMark {
    /// Returns the mark of the saga whose name has this `hash`.
    pub(crate) const fn from_hash(hash: i64) -> Self {
        Self(hash.rem_euclid(MAX_NUMBER) + 1)
    }

    /// Returns the `job_hash` of a message that can start the saga.
    pub(crate) const fn of_start(self) -> i64 {
        self.0
    }

    /// Returns the `job_hash` of a message that waits for the saga's start.
    pub(crate) const fn of_waiting(self) -> i64 {
        -self.0
    }

    /// Returns the SQL condition that the claim with this column `job_hash` waits for the start of its saga.
    pub(crate) fn awaits_start(job_hash: &'static str) -> Fragment {
        sql!("{job_hash} BETWEEN -{MAX_NUMBER} AND -1")
    }

    /// Returns the SQL expression for the `job_hash` of the starts that a waiting claim with this column needs.
    pub(crate) fn awaited_start(job_hash: &'static str) -> Fragment {
        sql!("-{job_hash}")
    }
}
