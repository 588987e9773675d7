//! The consumers of the sagas, of the kitchen and of the caller.

use std::time::Duration;

use outbox::{Consumer, handlers, replies};

use super::{
    build::{ReplyConsumers, SagaBuild},
    kitchen::{Cook, KITCHEN, cook},
    meal::{self, apply_command, close, part_cooked, part_failed, start_meal},
    tasting::{sample_cooked, sample_failed, start_tasting},
};
use crate::history::service::Service;

const SERVING: &str = "serving";

/// The delay of a message whose saga this build cannot read. With the default, a history would not come to rest.
const UNREADABLE_STATE_DELAY: Duration = Duration::from_millis(300);

/// The consumers that a fault can pause or delete.
pub(crate) const fn consumer_names(service: Service) -> &'static [&'static str] {
    match service {
        Service::Shop => &["meals", SERVING, "tastings", KITCHEN],
        Service::Depot => &["tastings"],
        Service::Branch => &[],
    }
}

/// The consumers of this process. The branch has none, because the tables of all askers must be in one database.
pub(crate) fn consumers(service: Service, build: SagaBuild) -> Vec<Consumer> {
    let tastings = handlers![start_tasting, sample_cooked, sample_failed];
    let mut all = match service {
        Service::Shop => of_meals(build),
        Service::Depot => return vec![tastings],
        Service::Branch => return Vec::new(),
    };
    all.extend([tastings, handlers![cook], replies![Cook]]);
    all
}

fn of_meals(build: SagaBuild) -> Vec<Consumer> {
    meal::use_state_of(build);
    let has_replies = build.reply_consumers != ReplyConsumers::Serving;
    // The commands stay in one consumer, because two consumers have no order between them.
    let mut all = vec![match (has_replies, build.has_dead_handler) {
        (true, true) => handlers![start_meal, apply_command, close, part_cooked, part_failed],
        (true, false) => handlers![start_meal, apply_command, close, part_cooked],
        (false, true) => handlers![start_meal, apply_command, close, part_failed],
        (false, false) => handlers![start_meal, apply_command, close],
    }];
    if build.reply_consumers != ReplyConsumers::Meals {
        all.push(handlers![part_cooked].named(SERVING));
    }
    let with_delay = |consumer: Consumer| consumer.unsupported_retry_delay(UNREADABLE_STATE_DELAY);
    all.into_iter().map(with_delay).collect()
}
