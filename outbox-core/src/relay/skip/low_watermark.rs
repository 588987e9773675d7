//! Tracks the low watermark: a `seq` of the outbox at or below which no new row can appear, and all rows have been
//! read. Reads begin above the low watermark.

use crate::store::WatermarkProbe;

/// The low watermark, and the progress of the proof that raises it.
///
/// A *probe* is a query. The first probe takes the highest `seq` that the database has assigned as the *candidate* for
/// the next low watermark. The candidate is *proved* when a probe finds that all transactions that were open at that
/// time have ended. A read that begins afterwards sees every row up to the candidate. Such a read raises the low
/// watermark to the `seq` of its last row, or to the candidate if that is lower.
#[derive(Debug, Default)]
pub(super) struct LowWatermark {
    low_watermark: i64,
    /// The last probe of a candidate that is not proved yet.
    last_probe: Option<WatermarkProbe>,
    /// A proved candidate that the reads have not reached yet.
    proved_candidate: Option<i64>,
}

impl LowWatermark {
    pub(super) const fn get(&self) -> i64 {
        self.low_watermark
    }

    pub(super) const fn last_probe(&self) -> Option<WatermarkProbe> {
        self.last_probe
    }

    pub(super) fn on_probed(&mut self, probe: Option<WatermarkProbe>) {
        match probe {
            Some(probe) if probe.passed => {
                self.proved_candidate = Some(probe.candidate);
                self.last_probe = None;
            }
            other => self.last_probe = other,
        }
    }

    /// Raises the low watermark after a read that has returned all new rows up to the `seq` `complete_to`.
    ///
    /// `begun_with` is the value of [`Self::proved_candidate`] when the read began. A read that began before the proof
    /// raises nothing, because it may have missed rows of transactions that were still open.
    pub(super) fn on_read(&mut self, begun_with: Option<i64>, complete_to: i64) {
        if let Some(candidate) = begun_with
            && self.proved_candidate == Some(candidate)
        {
            self.low_watermark = self.low_watermark.max(candidate.min(complete_to));
            if complete_to >= candidate {
                self.proved_candidate = None;
            }
        }
    }

    /// Returns the number up to which a read that begins now can raise the low watermark.
    pub(super) const fn proved_candidate(&self) -> Option<i64> {
        self.proved_candidate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_reads_up_to_what_is_proved() {
        let probe = |candidate, passed| {
            Some(WatermarkProbe {
                candidate,
                marker: 1,
                passed,
            })
        };
        let mut low_watermark = LowWatermark::default();
        low_watermark.on_probed(probe(5_000, false));
        low_watermark.on_read(low_watermark.proved_candidate(), 1_000);
        assert_eq!(low_watermark.get(), 0, "nothing is proved");
        let begun_before = low_watermark.proved_candidate();
        low_watermark.on_probed(probe(5_000, true));
        low_watermark.on_read(begun_before, 2_000);
        assert_eq!(low_watermark.get(), 0, "it began before");
        for (complete_to, expected) in [(3_000, 3_000), (2_500, 3_000), (9_000, 5_000)] {
            low_watermark.on_read(low_watermark.proved_candidate(), complete_to);
            assert_eq!(low_watermark.get(), expected);
        }
        low_watermark.on_read(low_watermark.proved_candidate(), 10_000);
        assert_eq!(low_watermark.get(), 5_000, "no more is proved");
    }
}
