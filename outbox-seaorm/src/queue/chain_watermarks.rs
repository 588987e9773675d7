//! Gives each chain of an ordered consumer a low watermark in memory.
//!
//! A message that waits for its retry keeps the queue's [watermark](super::watermark) from rising. Behind an old snapshot,
//! the search for the first claim of each other chain would then pass more and more deleted claims.
//!
//! All messages of a chain below its watermark were settled, so a search that skips them cannot break the order. Under a
//! key limit, old claims move between chains, so such a consumer has only the queue's watermark.

use std::collections::HashMap;

pub(super) struct SeenClaim {
    pub(super) seq: i64,
    pub(super) chain: Option<i64>,
}

/// The numbers at which the searches in chains begin. The default value skips nothing.
#[derive(Debug, Default)]
pub(crate) struct ChainWatermarks {
    /// The first claim of each chain that had claims up to `seen_seq`.
    first_seqs: HashMap<i64, i64>,
    seen_seq: i64,
}

impl ChainWatermarks {
    pub(super) const MAX_CLAIMS: usize = 2000;

    /// `claims` are the queue's first claims, up to [`MAX_CLAIMS`](Self::MAX_CLAIMS).
    pub(super) fn new(claims: &[SeenClaim], delivered_seq: i64) -> Self {
        let mut first_seqs = HashMap::new();
        for claim in claims {
            // A claim can return from the side chain of its key, whose id is the complement.
            for chain in claim.chain.into_iter().flat_map(|chain| [chain, !chain]) {
                let first = first_seqs.entry(chain).or_insert(claim.seq);
                *first = claim.seq.min(*first);
            }
        }
        let seen_seq = match claims.last() {
            Some(last) if claims.len() == Self::MAX_CLAIMS => last.seq,
            _ => delivered_seq,
        };
        Self {
            first_seqs,
            seen_seq,
        }
    }

    pub(super) fn of(&self, chains: &[i64]) -> Vec<i64> {
        chains.iter().map(|chain| self.of_chain(*chain)).collect()
    }

    /// Forgets all watermarks if the message `seq` is below that of its chain. A repair or a crash of the database has
    /// then brought messages back.
    pub(super) fn check(&mut self, chain: i64, seq: i64) {
        if seq < self.of_chain(chain) {
            *self = Self::default();
        }
    }

    fn of_chain(&self, chain: i64) -> i64 {
        self.first_seqs
            .get(&chain)
            .copied()
            .unwrap_or(self.seen_seq + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(seq: i64, chain: i64) -> SeenClaim {
        let chain = Some(chain);
        SeenClaim { seq, chain }
    }

    #[test]
    fn a_message_that_returns_ends_the_skipping() {
        let mut watermarks = ChainWatermarks::new(&[claim(5, 1), claim(9, 1)], 200);
        watermarks.check(1, 5);
        assert_eq!(watermarks.of(&[1, 2]), [5, 201]);
        watermarks.check(2, 150);
        assert_eq!(watermarks.of(&[1, 2]), [1, 1]);
    }

    #[test]
    fn claims_that_were_not_read_are_not_skipped() {
        let seqs = (1..).take(ChainWatermarks::MAX_CLAIMS);
        let claims = Vec::from_iter(seqs.map(|seq| claim(seq, 1)));
        assert_eq!(ChainWatermarks::new(&claims, 9000).of(&[2]), [2001]);
    }
}
