//! What is special to each mode of a consumer.

pub(super) mod batches;
pub(super) mod every_instance;
pub(super) mod no_transaction;
pub(super) mod ordered;
pub(super) mod shared_failures;
pub(super) mod shared_transaction;
