//! The services of a history.

use std::{fmt, ops::Range};

use super::plan::SLOT;

/// The slots of a service begin at a multiple of this.
const SLOTS: i64 = 10;

/// A service. All have the same consumers, under the same names. The shop also has those of the jobs, and the
/// shop and the depot have those of the sagas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Service {
    /// The only service of a small world.
    Shop,
    /// Shares the database of the shop.
    Depot,
    /// Has another database, behind PgBouncer.
    Branch,
}

impl Service {
    pub(super) const ALL: [Self; 3] = [Self::Shop, Self::Depot, Self::Branch];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Shop => "shop",
            Self::Depot => "depot",
            Self::Branch => "branch",
        }
    }

    pub(super) const fn of_slot(slot: i64) -> Self {
        match slot / SLOTS {
            1 => Self::Depot,
            2 => Self::Branch,
            _ => Self::Shop,
        }
    }

    /// The service that places this order.
    pub(super) const fn of_order(number: i64) -> Self {
        Self::of_slot(number / SLOT)
    }

    /// Its first `count` slots.
    pub(super) const fn slots(self, count: i64) -> Range<i64> {
        let first = self as i64 * SLOTS;
        first..first + count
    }

    /// An SQL condition for the numbers of its orders.
    pub(super) fn orders(self) -> String {
        let Range { start, end } = self.slots(SLOTS);
        format!("number >= {} AND number < {}", start * SLOT, end * SLOT)
    }

    pub(super) fn shares_database_with(self, other: Self) -> bool {
        (self == Self::Branch) == (other == Self::Branch)
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
