//! Records which values the fields in the subjects of published events have had.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The most values in a list. The list is limited, because each heartbeat of the process stores it.
const MAX_VALUES: usize = 100;

/// The values of the fields in published subjects, such as `acme` for `shop.acme.orders.placed`. All fields share one list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FieldValues {
    Listed(BTreeSet<String>),
    /// The values are too many for a list, so each value is possible.
    TooMany,
}

impl Default for FieldValues {
    fn default() -> Self {
        Self::Listed(BTreeSet::new())
    }
}

impl FieldValues {
    /// Adds the values in `subject`. `template` is the same subject, with `*` for each value.
    pub(crate) fn add(&mut self, template: &str, subject: &str) {
        if template != subject {
            for value in at_fields(template, subject) {
                self.insert(value);
            }
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        match other {
            Self::Listed(values) => values.iter().for_each(|value| self.insert(value)),
            Self::TooMany => *self = Self::TooMany,
        }
    }

    /// Returns whether the fields may have had the values that `filter` names. `filter` is `template`, with values for
    /// some of its `*`.
    pub(super) fn may_match(&self, template: &str, filter: &str) -> bool {
        let Self::Listed(values) = self else {
            return true;
        };
        at_fields(template, filter).all(|token| token == "*" || values.contains(token))
    }

    fn insert(&mut self, value: &str) {
        let Self::Listed(values) = self else {
            return;
        };
        if values.contains(value) {
            return;
        }
        if values.len() < MAX_VALUES {
            values.insert(value.to_owned());
        } else {
            *self = Self::TooMany;
        }
    }
}

/// Returns the tokens of `subject` at the positions where `template` has `*`.
fn at_fields<'a>(template: &'a str, subject: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = template.split('.').zip(subject.split('.'));
    pairs.filter_map(|(expected, token)| (expected == "*").then_some(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEMPLATE: &str = "shop.*.orders.*";

    #[test]
    fn a_filter_matches_only_the_values_that_were_published() {
        let mut values = FieldValues::default();
        values.add(TEMPLATE, "shop.acme.orders.eu");
        values.add("shop.opened", "shop.opened");
        for (filter, expected) in [
            ("shop.*.orders.*", true),
            ("shop.acme.orders.*", true),
            ("shop.acme.orders.eu", true),
            ("shop.acme.orders.us", false),
            ("shop.initech.orders.*", false),
            ("shop.opened.orders.*", false),
        ] {
            assert_eq!(values.may_match(TEMPLATE, filter), expected, "{filter}");
        }
    }

    #[test]
    fn each_value_is_possible_beyond_the_limit() {
        let mut all = FieldValues::default();
        for number in (0..MAX_VALUES).chain([0]) {
            let mut latest = FieldValues::default();
            latest.add("shop.*", &format!("shop.{number}"));
            all.merge(&latest);
        }
        assert!(all.may_match("shop.*", "shop.99"));
        assert!(!all.may_match("shop.*", "shop.acme"));

        all.add("shop.*", "shop.initech");
        let mut merged = FieldValues::default();
        merged.merge(&all);
        assert!(merged.may_match("shop.*", "shop.acme"));
    }
}
