//! This module decides which topic carries a subject.

use std::collections::{BTreeMap, BTreeSet};

use outbox_core::{
    broker::{BrokerError, SourceSpec},
    subject,
};

pub(super) const NAME_RULE: &str = "1 to 249 ASCII letters, digits, `.`, `_` and `-`";

/// A topic that the user has configured, with the filters of its subjects.
#[derive(Clone)]
pub(super) struct TopicFilters {
    pub(super) topic: String,
    pub(super) filters: Vec<String>,
}

/// Maps each subject filter that the user has configured to its topic. A subject that matches no filter goes to the
/// topic with the subject's name.
#[derive(Debug)]
pub(super) struct Topics(BTreeMap<String, String>);

impl Topics {
    pub(super) fn new(topics: Vec<TopicFilters>) -> Result<Self, BrokerError> {
        let mut known = BTreeMap::<String, String>::new();
        for TopicFilters { topic, filters } in topics {
            if !is_legal(&topic) || filters.is_empty() {
                return Err(BrokerError::configuration(format!(
                    "the Kafka topic {topic:?} needs at least one filter, and a name of {NAME_RULE}"
                )));
            }
            for filter in filters {
                if !subject::is_filter(&filter) {
                    return Err(BrokerError::configuration(format!(
                        "the filter {filter:?} of the Kafka topic `{topic}` must be a subject, with `*` for one token \
                         or a last `>` for the rest"
                    )));
                }
                let mut others = known.iter().filter(|(_, other)| **other != topic);
                if let Some((other, other_topic)) =
                    others.find(|(other, _)| subject::overlaps(other, &filter))
                {
                    return Err(BrokerError::configuration(format!(
                        "the filters `{other}` of the Kafka topic `{other_topic}` and `{filter}` of `{topic}` \
                         overlap; give each subject one topic"
                    )));
                }
                known.insert(filter, topic.clone());
            }
        }
        Ok(Self(known))
    }

    /// Returns the configured topic that carries `subject`. If `subject` has wildcards, one filter must cover all its
    /// matches.
    pub(super) fn shared(&self, subject: &str) -> Option<&str> {
        let found = self
            .0
            .iter()
            .find(|(filter, _)| subject::covers(filter, subject));
        found.map(|(_, topic)| topic.as_str())
    }

    /// Returns the topic of a subject. Returns `None` if the subject has no configured topic, and is not a legal name
    /// of a topic.
    pub(super) fn of<'a>(&'a self, subject: &'a str) -> Option<&'a str> {
        let own = || is_legal(subject).then_some(subject);
        self.shared(subject).or_else(own)
    }

    pub(super) fn of_consumer(&self, spec: &SourceSpec) -> BTreeSet<String> {
        let topics = spec.subjects.iter().filter_map(|subject| self.of(subject));
        topics.map(str::to_owned).collect()
    }

    /// Refuses a consumer that would miss records, or get them in the wrong order.
    pub(super) fn validate(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        let name = &spec.name;
        if let Some(subject) = spec
            .subjects
            .iter()
            .find(|subject| self.of(subject).is_none())
        {
            return Err(BrokerError::configuration(format!(
                "consumer `{name}` handles `{subject}`, which cannot be the name of a Kafka topic; put these subjects \
                 in one topic with `Kafka::builder().topic(\"name\", [\"{subject}\"])`, here and in their publishers"
            )));
        }
        let topics = self.of_consumer(spec);
        if spec.ordered && topics.len() > 1 && spec.has_saga {
            tracing::warn!(
                consumer = name,
                ?topics,
                "Kafka keeps no order between the topics of this consumer, so its saga can get a later message first; \
                 to prevent that, put the subjects in one topic with `Kafka::builder().topic(..)`"
            );
        } else if spec.ordered && topics.len() > 1 {
            return Err(BrokerError::configuration(format!(
                "consumer `{name}` is ordered, and Kafka keeps no order between its topics {topics:?}; put its \
                 subjects in one topic with `Kafka::builder().topic(\"name\", {:?})`, here and in their publishers",
                spec.subjects
            )));
        }
        Ok(())
    }

    /// Describes the filters and their topics in a fixed order, so that two services can compare them. Returns `None`
    /// without filters.
    pub(super) fn describe(&self) -> Option<String> {
        let pairs = self
            .0
            .iter()
            .map(|(filter, topic)| format!("{filter} in {topic}"));
        (!self.0.is_empty()).then(|| pairs.collect::<Vec<_>>().join(", "))
    }
}

fn is_legal(topic: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !matches!(topic, "" | "." | "..") && topic.len() <= 249 && topic.bytes().all(is_allowed)
}
