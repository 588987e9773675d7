//! Streams: their settings, their creation, and the subjects that they carry.

pub(crate) mod ensure;
pub(crate) mod locate;
pub(crate) mod sources;
pub(crate) mod spec;
