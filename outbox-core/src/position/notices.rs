//! This module words what operators learn about the position of a consumer.

use super::comparison::ConsumerKind;
use crate::{problem::Problem, text::counted};

/// Returns the notice of a consumer that has returned to its position, and logs it.
#[must_use]
pub fn read_again(consumer: &str, messages: u64) -> Problem {
    let summary = format!(
        "consumer `{consumer}` reads up to {} again, because the broker or the database has returned to an earlier state. The \
         inbox drops the copies",
        counted(messages, "message")
    );
    repeated(consumer, summary, messages)
}

/// Returns the notice of a comparison that has found lost messages, and logs it.
pub(super) fn delivered_again(consumer: &str, messages: u64, kind: ConsumerKind) -> Problem {
    let cause = match kind.has_inbox {
        true => "the database lacks their effects, as after a failover or a restore",
        false => "the database has crashed or failed over, and the consumer has no inbox",
    };
    let summary = format!(
        "consumer `{consumer}` gets {} again, because {cause}",
        counted(messages, "message")
    );
    repeated(consumer, summary, messages)
}

fn repeated(consumer: &str, summary: String, messages: u64) -> Problem {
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
