//! Describes streams, creates them, and finds the streams that carry a subject.

pub(crate) mod change;
pub(crate) mod ensure;
pub(crate) mod locate;
pub(crate) mod sources;
pub(crate) mod spec;
