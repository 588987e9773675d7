//! This module ends the report of a loss that relays have repaired.
//!
//! A consumer cannot know whether each publisher keeps its events. So a loss is reported until the stream shows that each
//! lost message is back.

use crate::{
    broker::{BrokerError, StreamWindow, SubscribingBroker},
    periods::Periods,
    position::baseline::{self, RepairableLoss},
    store::Loss,
};

/// The state of the last messages that a consumer's streams have lost.
#[derive(Default)]
pub(super) struct Repair {
    /// The description of a new loss that is not repaired.
    pub(super) new_reason: Option<String>,
    /// The loss to check again at the next observation.
    pub(super) open: Option<RepairableLoss>,
    /// The description of a loss that has just been repaired, if the consumer has no other one.
    pub(super) repaired: Option<String>,
}

impl Repair {
    /// Checks the `earlier` loss of the row `stored`, and the `new` losses with their descriptions.
    pub(super) async fn of(
        broker: &dyn SubscribingBroker,
        stored: Option<&Loss>,
        earlier: Option<RepairableLoss>,
        new: Vec<(StreamWindow, String)>,
    ) -> Result<Self, BrokerError> {
        let reported = stored.and_then(|stored| stored.reason.as_ref());
        let now = baseline::now();
        let earlier = earlier.filter(|earlier| {
            Some(&earlier.reason) == reported
                && now < earlier.at + Periods::current().rollout.as_secs()
        });
        // The repair of a new loss must not end the report of another one.
        let has_other_loss = reported.is_some() && earlier.is_none();
        let mut last_reason = earlier.as_ref().map(|earlier| earlier.reason.clone());
        let mut open = earlier.unwrap_or_default();
        for window in std::mem::take(&mut open.windows) {
            if !broker.is_repaired(&window).await? {
                open.windows.push(window);
            }
        }
        let mut repair = Self::default();
        for (window, reason) in new {
            if !broker.is_repaired(&window).await? {
                open.windows.push(window);
                open.at = now;
                open.reason.clone_from(&reason);
                repair.new_reason = Some(reason.clone());
            }
            last_reason = Some(reason);
        }
        match open.windows.is_empty() {
            _ if has_other_loss => {}
            true => repair.repaired = last_reason,
            false => repair.open = Some(open),
        }
        Ok(repair)
    }
}
