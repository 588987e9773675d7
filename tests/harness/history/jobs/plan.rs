//! Derives each burst of jobs from a seed.
//!
//! Each burst has new documents. So each burst has last commits, and no later run can hide a missing one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::plan::SLOT;

/// The worker's slot. It belongs to the shop, and no node places orders in it.
pub(crate) const WORKER_SLOT: i64 = 4;
/// The numbers of the jobs follow this one, so no order has the number of a job.
pub(super) const FIRST_NUMBER: i64 = WORKER_SLOT * SLOT;
/// The numbers of a burst begin at a multiple of this.
pub(super) const BURST: i64 = 20;

/// A burst has more documents than their consumer has slots.
const DOCUMENTS: i64 = 3;
const EXPORTS: i64 = 6;

/// The behaviour of a job's handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Behaviour {
    Succeed,
    /// Fails at the first attempt.
    Fail,
    /// Fails at the first attempt, after its effect.
    FailAfterTheEffect,
    /// Asks for a delay at the first delivery.
    Snooze,
    /// Becomes a dead letter, which the worker replays.
    Reject,
    /// Runs for longer than the ack wait at the first delivery, so only heartbeats keep its slot.
    OutlastAckWait,
}

/// The part that all jobs have.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) number: i64,
    pub(super) behaviour: Behaviour,
    /// How long a call works.
    pub(super) work: Duration,
}

/// The parts of a document. Each part has an event type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Text,
    Title,
}

impl Part {
    /// The number of this part of `document` in the tables.
    pub(super) const fn of(self, document: i64) -> i64 {
        document * 10 + self as i64
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Edit {
    pub(super) job: Job,
    pub(super) document: i64,
    pub(super) part: Part,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Export {
    pub(super) job: Job,
    pub(super) tenant: i64,
}

/// The jobs of two transactions that overlap.
#[derive(Debug)]
pub(super) struct Burst {
    /// The slow transaction publishes first, and usually commits last.
    pub(super) slow_edits: Vec<Edit>,
    /// How long the slow transaction stays open. Its commit comes before, during or after the runs of the other edits.
    pub(super) delay: Duration,
    pub(super) fast_edits: Vec<Edit>,
    /// The fast transaction publishes these too.
    pub(super) exports: Vec<Export>,
}

impl Burst {
    pub(super) fn new(seed: u64, index: i64) -> Self {
        let mixed = seed ^ index.unsigned_abs().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut random = fastrand::Rng::with_seed(mixed);
        let first = index * BURST;
        let edit = |offset| Edit {
            job: job(&mut random, first + offset),
            document: first + offset % DOCUMENTS,
            part: match random.u8(..4) {
                0 => Part::Title,
                _ => Part::Text,
            },
        };
        let mut slow_edits: Vec<_> = (0..3 * DOCUMENTS).map(edit).collect();
        let fast_edits = slow_edits.split_off(DOCUMENTS as usize);
        let export = |offset| Export {
            job: job(&mut random, first + offset),
            tenant: i64::from(random.u8(..4) == 0),
        };
        let mut exports: Vec<_> = (BURST - EXPORTS..BURST).map(export).collect();
        // A graceful stop waits for such a job. So it is rare, and early enough for a short history.
        if index % 100 == 3 {
            exports[0].job.behaviour = Behaviour::OutlastAckWait;
        }
        Self {
            slow_edits,
            delay: Duration::from_millis(random.u64(50..800)),
            fast_edits,
            exports,
        }
    }
}

fn job(random: &mut fastrand::Rng, number: i64) -> Job {
    let behaviour = match random.u8(..20) {
        0 => Behaviour::Fail,
        1 => Behaviour::FailAfterTheEffect,
        2 => Behaviour::Snooze,
        3 => Behaviour::Reject,
        _ => Behaviour::Succeed,
    };
    Job {
        number,
        behaviour,
        // A slot is also taken before and after its call. Short calls would seldom overlap on a busy machine.
        work: Duration::from_millis(random.u64(200..500)),
    }
}
