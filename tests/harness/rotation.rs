//! The number that chooses the variants, the crash points of frozen processes and the seeds of a run.

use std::{env, fs};

/// The number in `OUTBOX_TEST_ROTATION`, or else in the file `tests/rotation`.
///
/// # Panics
///
/// When it is not a number.
#[must_use]
pub fn rotation() -> usize {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/rotation");
    let text = env::var("OUTBOX_TEST_ROTATION").or_else(|_| fs::read_to_string(file));
    let number = text.ok().and_then(|text| text.trim().parse().ok());
    number.expect("OUTBOX_TEST_ROTATION or tests/rotation has a number")
}
