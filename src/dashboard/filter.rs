//! The conditions of a listing, as a query string has them.

use std::time::{Duration, SystemTime};

use maud::{Markup, html};
use serde::Deserialize;

use super::urls::Urls;
use crate::admin::{MessageFilter, Overview};

/// The rows on one page of a listing.
pub(super) const PAGE_SIZE: u32 = 100;

const PERIODS: [(&str, &str); 3] = [
    ("10", "in the last 10 minutes"),
    ("60", "in the last hour"),
    ("1440", "in the last 24 hours"),
];

/// An empty value is no condition, as a form sends it.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    pub(super) text: String,
    pub(super) consumer: String,
    pub(super) event: String,
    pub(super) minutes: String,
    pub(super) cause: String,
    pub(super) after: String,
}

impl Filter {
    pub(super) fn to_admin(&self) -> MessageFilter {
        let given = |value: &str| (!value.is_empty()).then(|| value.to_owned());
        let minutes = self.minutes.parse::<u16>().ok();
        let period = minutes.map(|minutes| Duration::from_mins(minutes.into()));
        let mut filter = MessageFilter::default();
        filter.text = given(self.text.trim());
        filter.consumer = given(&self.consumer);
        filter.event_type = given(&self.event);
        filter.cause = given(&self.cause);
        filter.since = period.and_then(|period| SystemTime::now().checked_sub(period));
        filter.after = self.after.parse().ok();
        filter.limit = PAGE_SIZE;
        filter
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pairs().iter().all(|(_, value)| value.is_empty())
    }

    /// The address of `path` with these conditions. `changes` replace or add parameters.
    pub(super) fn link(&self, urls: &Urls, path: &str, changes: &[(&str, &str)]) -> String {
        let kept = self.pairs().into_iter();
        let kept = kept.filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        urls.with(
            path,
            &kept.chain(changes.iter().copied()).collect::<Vec<_>>(),
        )
    }

    fn pairs(&self) -> [(&str, &str); 5] {
        [
            ("text", &self.text),
            ("consumer", &self.consumer),
            ("event", &self.event),
            ("minutes", &self.minutes),
            ("cause", &self.cause),
        ]
    }

    /// `events` are the event types on the page. `fixed` is a parameter that the form keeps.
    pub(super) fn form<'a>(
        &'a self,
        overview: &'a Overview,
        events: impl Iterator<Item = &'a str>,
        fixed: Option<(&str, &str)>,
    ) -> Markup {
        let consumers = overview.consumers.iter().map(|consumer| &*consumer.name);
        let described = overview.consumers.iter().flat_map(|it| &it.description);
        let handled = described
            .flat_map(|it| &it.handlers)
            .filter_map(|it| it.event_type.as_deref());
        html! {
            form.filter role="search" aria-label="Filter the messages" {
                @if let Some((name, value)) = fixed { input type="hidden" name=(name) value=(value); }
                label.long { "Error text, or key" input name="text" type="search" value=(self.text); }
                label { "Consumer" (select("consumer", &self.consumer, consumers.collect())) }
                label { "Event" (select("event", &self.event, handled.chain(events).collect())) }
                label {
                    "When"
                    select name="minutes" {
                        option value="" { "any time" }
                        @for (minutes, name) in PERIODS { option value=(minutes) selected[self.minutes == minutes] { (name) } }
                    }
                }
                button { "Filter" }
            }
        }
    }
}

fn select<'a>(name: &str, chosen: &'a str, mut options: Vec<&'a str>) -> Markup {
    options.extend([chosen, ""]);
    options.sort_unstable();
    options.dedup();
    html! {
        select name=(name) {
            @for option in options {
                option value=(option) selected[option == chosen] { @if option.is_empty() { "all" } @else { (option) } }
            }
        }
    }
}
