//! This module reports handlers that publish each other's events without end. No call fails in such a loop, and no
//! backlog grows.

use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    periods::Periods,
    problem::{Circumstance, Problem, ProblemKind},
};

/// From this hop count, an event causes a notice.
const SUSPICIOUS_HOPS: u32 = 100;
/// From this hop count, a person must act. A job that publishes its own next page ends well before that.
const MAX_HOPS: u32 = 100_000;

/// The handled event with the highest hop count of the last minute, if that count is suspicious.
#[derive(Debug, Default)]
pub(crate) struct LoopWatch(Option<LongChain>);

#[derive(Debug, Clone, Copy)]
struct LongChain {
    message_id: Uuid,
    hop_count: u32,
    handled_at: Instant,
}

impl LoopWatch {
    pub(crate) fn handled(&mut self, message_id: Uuid, hop_count: u32) {
        let highest = self.recent().map(|chain| chain.hop_count);
        if hop_count >= highest.unwrap_or(SUSPICIOUS_HOPS) {
            self.0 = Some(LongChain {
                message_id,
                hop_count,
                handled_at: Instant::now(),
            });
        }
    }

    pub(super) fn problem(&self, consumer: &str) -> Option<Problem> {
        let chain = self.recent()?;
        let summary = format!(
            "consumer `{consumer}` may be in a loop: {} handlers in a row have each published the next event, up to message {}",
            chain.hop_count, chain.message_id
        );
        let problem = Problem::new(ProblemKind::Stalled, summary)
            .of_consumer(consumer)
            .about("loop")
            .with_circumstance(Some(Circumstance::Loop));
        Some(problem.notice_if(chain.hop_count < MAX_HOPS))
    }

    fn recent(&self) -> Option<LongChain> {
        self.0
            .filter(|chain| chain.handled_at.elapsed() < Periods::current().late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_chain_is_reported_until_it_ends() {
        let mut watch = LoopWatch::default();
        let is_notice = [99, 100, MAX_HOPS, 100].map(|hop_count| {
            watch.handled(Uuid::nil(), hop_count);
            watch.problem("sync").map(|problem| problem.is_notice())
        });
        assert_eq!(is_notice, [None, Some(true), Some(false), Some(false)]);
        tokio::time::advance(Periods::current().late).await;
        assert_eq!(watch.problem("sync"), None);
    }
}
