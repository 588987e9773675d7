//! This module words what operators learn about the position of a consumer.

use crate::{problem::Problem, text::counted};

/// Returns the notice of a consumer that has returned to its position, and logs it.
#[must_use]
pub fn read_again(consumer: &str, messages: u64) -> Problem {
    let summary = format!(
        "consumer `{consumer}` reads up to {} again, because the database does not show that they were handled. That \
         follows a failover, a restore or a crash. The inbox drops the copies",
        counted(messages, "message")
    );
    tracing::warn!(consumer, "{summary}");
    Problem::history(summary)
        .of_consumer(consumer)
        .about("read again")
        .with_count(messages)
}

/// Returns the notice of a new consumer that cannot read its stream from the beginning, and logs it.
#[must_use]
pub fn late_start(consumer: &str, stream: &str, deleted: u64) -> Problem {
    let summary = format!(
        "consumer `{consumer}` is new, and the beginning of stream `{stream}` is gone: it does not get the first {}",
        counted(deleted, "message")
    );
    tracing::warn!(consumer, "{summary}");
    Problem::history(summary)
        .of_consumer(consumer)
        .about(stream)
}
