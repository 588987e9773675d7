//! The documented exceptions from the limits. A call that one of them can affect does not count towards a limit.
//!
//! Kills, stops, deploys, replays, pauses and the faults of a broker excuse nothing.

use std::{
    ops::Range,
    time::{Duration, SystemTime},
};

use super::{consumers::ACK_WAIT, journal::Call};

/// The time between two heartbeats of a message.
const HEARTBEAT: Duration = Duration::from_secs(ACK_WAIT.as_secs() / 3);

/// What a fault does to the consumers of the jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disturbance {
    /// A process without the limits runs.
    UnlimitedProcess,
    /// The database loses the commits that were not durable.
    LostCommits,
    /// No process can send heartbeats.
    Outage,
    /// The process in this slot cannot send heartbeats.
    Frozen(i64),
}

#[derive(Debug)]
struct Excuse {
    /// `None` stands for all processes.
    slot: Option<i64>,
    began_before: SystemTime,
    ended_after: SystemTime,
}

/// The excuses of one history.
#[derive(Debug, Default)]
pub(crate) struct Excuses {
    all: Vec<Excuse>,
    /// The last time without heartbeats.
    silence: Option<Range<SystemTime>>,
}

impl Excuses {
    /// Notes a disturbance that ends now.
    pub(crate) fn note(&mut self, disturbance: Disturbance, began: SystemTime) {
        let now = SystemTime::now();
        let while_running = |began_before| Excuse {
            slot: None,
            began_before,
            ended_after: began,
        };
        match disturbance {
            Disturbance::UnlimitedProcess => self.all.push(while_running(now)),
            // A message whose delivery is lost can start when its process has connected again.
            Disturbance::LostCommits => self.all.push(while_running(now + ACK_WAIT)),
            Disturbance::Outage => self.note_silence(None, began..now),
            Disturbance::Frozen(slot) => self.note_silence(Some(slot), began..now),
        }
    }

    fn note_silence(&mut self, slot: Option<i64>, mut silence: Range<SystemTime>) {
        // Two faults act as one if no heartbeat is due between them.
        if let Some(earlier) = &self.silence
            && silence.start < earlier.end + HEARTBEAT
        {
            silence.start = earlier.start;
        }
        let length = silence.end.duration_since(silence.start);
        let length = length.unwrap_or_default();
        // A slot outlasts one missing heartbeat.
        if length >= HEARTBEAT {
            self.all.push(Excuse {
                slot,
                // A message that has lost its slot can start when its process has connected again. The delay of
                // that grows with the outage.
                began_before: silence.end + length.min(ACK_WAIT),
                // The last heartbeat can be one period older than the fault.
                ended_after: silence.start + (ACK_WAIT - HEARTBEAT),
            });
        }
        self.silence = Some(silence);
    }

    pub(super) fn cover(&self, call: &Call) -> bool {
        self.all.iter().any(|excuse| {
            excuse.slot.is_none_or(|slot| slot == call.start.slot)
                && call.began.at < excuse.began_before
                && call.ended.at > excuse.ended_after
        })
    }
}
