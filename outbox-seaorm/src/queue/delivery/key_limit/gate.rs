//! Decides which messages of a page run. This file has no SQL.

use std::collections::HashMap;

/// How many further messages a fetch can deliver.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    /// The number of messages that the pull still waits for.
    pub(super) demand: i64,
    /// The number of messages including those that are prefetched. It is at least `demand`.
    pub(super) total: i64,
}

impl Room {
    pub(super) const NONE: Self = Self {
        demand: 0,
        total: 0,
    };

    pub(super) const fn is_left(self) -> bool {
        self.total > 0
    }

    /// Ends the prefetching, so that only the pull's demand is left.
    pub(super) const fn without_prefetch(&mut self) {
        self.total = self.demand;
    }

    fn take(&mut self) {
        self.total -= 1;
        self.demand = (self.demand - 1).max(0);
    }
}

/// What happens to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Passage {
    Run,
    /// The chain has a slot for the message, and the fetch has no room.
    Ready,
    Blocked,
}

/// The counts of the chains of one page.
pub(super) struct Gate {
    pub(super) slots: u64,
    /// The number of claims per chain, counted up to `slots`.
    pub(super) members: HashMap<i64, u64>,
    /// The number of running messages per chain. It may be missing for a chain that has fewer members than slots.
    pub(super) running: HashMap<i64, u64>,
}

impl Gate {
    /// Decides about a message that joins `chain`. The message does not overtake those that the chain already has.
    pub(super) fn join(&mut self, chain: i64, room: &mut Room) -> Passage {
        let members = self.members.entry(chain).or_default();
        if *members >= self.slots {
            return Passage::Blocked;
        }
        *members += 1;
        self.start(chain, room)
    }

    /// Decides about a ready message of `chain`.
    pub(super) fn start(&mut self, chain: i64, room: &mut Room) -> Passage {
        let running = self.running.entry(chain).or_default();
        if *running >= self.slots {
            return Passage::Blocked;
        }
        if !room.is_left() {
            return Passage::Ready;
        }
        *running += 1;
        room.take();
        Passage::Run
    }
}

#[cfg(test)]
mod tests {
    use super::{Passage::*, *};

    fn gate(members: u64, running: u64) -> Gate {
        Gate {
            slots: 2,
            members: [(7, members)].into(),
            running: [(7, running)].into(),
        }
    }

    #[test]
    fn a_burst_gets_only_the_slots_of_its_chain() {
        let mut gate = gate(0, 0);
        let mut room = Room {
            demand: 1,
            total: 1,
        };
        let passages = [7, 7, 7, 8].map(|chain| gate.join(chain, &mut room));
        assert_eq!(passages, [Run, Ready, Blocked, Ready]);
    }

    #[test]
    fn a_ready_message_is_blocked_again_if_the_slots_are_taken() {
        let mut gate = gate(2, 1);
        let mut room = Room {
            demand: 5,
            total: 5,
        };
        assert_eq!(
            [7, 7].map(|chain| gate.start(chain, &mut room)),
            [Run, Blocked]
        );
        assert_eq!(room.demand, 4);
    }
}
