//! Derives each meal from a seed.

use serde::{Deserialize, Serialize};

/// The steps of a meal.
pub(super) const PARTS: usize = 3;
/// The commands of a meal. The last one is its bill.
pub(super) const COMMANDS: i64 = 4;
/// So many meals in a row have all cases, because a short history has few meals.
pub(super) const CYCLE: i64 = 3;

/// What the kitchen does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cooking {
    Succeed,
    /// Fails at the first attempt.
    Fail,
    /// Waits until its meal has ended. Only an impatient meal has such a part.
    Delay,
    /// Becomes a dead letter. Its replay succeeds.
    Reject,
    /// Becomes a dead letter, and so does its first replay.
    RejectTwice,
}

impl Cooking {
    /// How many replays the request needs to succeed.
    pub(super) const fn rejections(self) -> i64 {
        match self {
            Self::Succeed | Self::Fail | Self::Delay => 0,
            Self::Reject => 1,
            Self::RejectTwice => 2,
        }
    }

    fn random(random: &mut fastrand::Rng) -> Self {
        match random.u8(..6) {
            0 => Self::Fail,
            1 => Self::Reject,
            _ => Self::Succeed,
        }
    }
}

/// Whether a meal waits for all its steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Patience {
    /// The bill comes when all parts are cooked. So the saga is still open when a replayed step has its second outcome.
    Patient,
    /// The bill comes at once, and the deadline after it ends the saga.
    Impatient,
}

/// The requests and commands of one key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Menu {
    pub(super) patience: Patience,
    pub(super) parts: [Cooking; PARTS],
    pub(super) tasting: Cooking,
    /// The caller's request.
    pub(super) call: Cooking,
    /// This command fails at its first attempt, so the next one could overtake it.
    pub(super) failing_command: i64,
}

impl Menu {
    pub(super) fn new(seed: u64, meal: i64) -> Self {
        let mixed = seed ^ meal.unsigned_abs().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut random = fastrand::Rng::with_seed(mixed);
        let (patience, special, call) = match meal % CYCLE {
            0 => (Patience::Patient, Cooking::RejectTwice, Cooking::Succeed),
            1 => (Patience::Patient, Cooking::Reject, Cooking::Fail),
            _ => (Patience::Impatient, Cooking::Delay, Cooking::Reject),
        };
        let mut parts = [(); PARTS].map(|()| Cooking::random(&mut random));
        parts[random.usize(..PARTS)] = special;
        Self {
            patience,
            parts,
            tasting: Cooking::random(&mut random),
            call,
            failing_command: random.i64(0..COMMANDS - 1),
        }
    }
}
