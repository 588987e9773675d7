//! The seed of the random tests. It also chooses the crash points of the walks that do not take all.

/// The number in `OUTBOX_TEST_SEED`. Without it, each run has the same seed, so that a change fails only for its own faults.
///
/// # Panics
///
/// When the variable is not a number.
#[must_use]
pub fn seed() -> usize {
    std::env::var("OUTBOX_TEST_SEED").map_or(32, |text| {
        text.parse().expect("OUTBOX_TEST_SEED is a number")
    })
}
