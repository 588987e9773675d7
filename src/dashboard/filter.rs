//! Reads the filter of a listing from the query string, and renders the form that changes the filter.

use std::{
    str::FromStr,
    time::{Duration, SystemTime},
};

use maud::{Html, html};
use serde::{Deserialize, Deserializer, de::Error};

use super::{paging::PAGE_SIZE, urls::Urls};
use crate::admin::{DeadLetterId, MessageFilter, Overview};

/// The value of the field "Tenant" that lets an action select a key in all tenants.
const ALL_TENANTS: &str = "*";

/// The options of the form's "When" field: a number of minutes, and its label.
const PERIODS: [(&str, &str); 3] = [
    ("10", "in the last 10 minutes"),
    ("60", "in the last hour"),
    ("1440", "in the last 24 hours"),
];

/// The conditions of a listing. An empty string means "no condition", because a form also sends its empty fields.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    pub(super) text: String,
    pub(super) key: String,
    pub(super) subject: String,
    pub(super) tenant: String,
    pub(super) consumer: String,
    pub(super) event: String,
    #[serde(deserialize_with = "empty_or::<u16, _>")]
    pub(super) minutes: String,
    pub(super) cause: String,
    /// The id of the last message on the previous page.
    #[serde(deserialize_with = "empty_or::<DeadLetterId, _>")]
    pub(super) after: String,
}

/// Refuses a text that is no `T`. A condition that is left out would widen the actions for all matches.
fn empty_or<'de, T: FromStr, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if text.is_empty() || text.parse::<T>().is_ok() {
        Ok(text)
    } else {
        Err(D::Error::custom("this value is not valid"))
    }
}

/// A query parameter that the filter's form sends again unchanged, in a hidden field.
pub(super) struct HiddenField<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

impl Filter {
    pub(super) fn to_admin(&self) -> MessageFilter {
        let given = |value: &str| (!value.is_empty()).then(|| value.to_owned());
        let minutes = self.minutes.parse::<u16>().ok();
        let period = minutes.map(|minutes| Duration::from_mins(minutes.into()));
        let mut filter = MessageFilter::default();
        filter.text = given(self.text.trim());
        filter.key = given(&self.key);
        filter.subject = given(self.subject.trim());
        filter.all_tenants = self.tenant.trim() == ALL_TENANTS;
        filter.tenant = given(self.tenant.trim()).filter(|_| !filter.all_tenants);
        filter.consumer = given(&self.consumer);
        filter.event_type = given(&self.event);
        filter.cause = given(&self.cause);
        filter.since = period.and_then(|period| SystemTime::now().checked_sub(period));
        filter.after = self.after.parse().ok();
        filter.limit = PAGE_SIZE;
        filter
    }

    /// Returns the filter of an action for all matches, on any page.
    pub(super) fn for_all_pages(&self) -> MessageFilter {
        let mut filter = self.to_admin();
        filter.after = None;
        filter
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pairs().iter().all(|(_, value)| value.is_empty())
    }

    /// Returns the address of `path` with the conditions of this filter. `changes` replace or add query parameters.
    pub(super) fn link(&self, urls: &Urls, path: &str, changes: &[(&str, &str)]) -> String {
        let is_changed = |name: &str| changes.iter().any(|(changed, _)| *changed == name);
        let kept = self
            .pairs()
            .into_iter()
            .filter(|(name, _)| !is_changed(name));
        let query: Vec<_> = kept.chain(changes.iter().copied()).collect();
        urls.with(path, &query)
    }

    /// Returns the conditions as query parameters. `after` is left out, so that a link leads to the first page.
    fn pairs(&self) -> [(&str, &str); 8] {
        [
            ("text", &self.text),
            ("key", &self.key),
            ("subject", &self.subject),
            ("tenant", &self.tenant),
            ("consumer", &self.consumer),
            ("event", &self.event),
            ("minutes", &self.minutes),
            ("cause", &self.cause),
        ]
    }

    /// Renders the form that changes the filter. The form's list of event types has the types that any consumer
    /// handles, and `events`, which are the types on the current page.
    pub(super) fn form<'a>(
        &'a self,
        overview: &'a Overview,
        events: impl Iterator<Item = &'a str>,
        hidden: Option<HiddenField<'_>>,
    ) -> Html {
        let consumers = overview.consumers.iter().map(|consumer| &*consumer.name);
        let handled = overview
            .consumers
            .iter()
            .flat_map(|consumer| &consumer.description)
            .flat_map(|description| &description.handlers)
            .filter_map(|handler| handler.event_type.as_deref());
        html! {
            form.filter role="search" aria-label="Filter the messages" {
                @if !self.cause.is_empty() { input type="hidden" name="cause" value=(self.cause); }
                @if let Some(field) = hidden { input type="hidden" name=(field.name) value=(field.value); }
                label.long { "Part of the error, key or name" input name="text" type="search" value=(self.text); }
                label { "Exact key" input name="key" type="search" value=(self.key); }
                label { "Tenant" input name="tenant" type="search" placeholder={ (ALL_TENANTS) " for all" } value=(self.tenant); }
                label { "Subject" input name="subject" type="search" value=(self.subject); }
                label { "Consumer" (select("consumer", &self.consumer, consumers.collect())) }
                label { "Event" (select("event", &self.event, handled.chain(events).collect())) }
                label {
                    "When"
                    select name="minutes" {
                        option value="" { "any time" }
                        @if !self.minutes.is_empty() && PERIODS.iter().all(|(minutes, _)| self.minutes != *minutes) {
                            option value=(self.minutes) selected { "in the last " (self.minutes) " minutes" }
                        }
                        @for (minutes, name) in PERIODS {
                            option value=(minutes) selected[self.minutes == minutes] { (name) }
                        }
                    }
                }
                button { "Filter" }
            }
        }
    }
}

/// Renders a drop-down list. The list always has the `chosen` value, and the empty value, which is shown as "all".
fn select<'a>(name: &str, chosen: &'a str, mut options: Vec<&'a str>) -> Html {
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
