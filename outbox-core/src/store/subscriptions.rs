//! This module defines the record of the subjects that each consumer of a service takes, and of their inboxes.
//!
//! A moved handler keeps its inbox. Until an operator removes the subject from one of them, the old and the new consumer both
//! get each message, and are *partners*.

use serde::{Deserialize, Serialize};

use crate::{
    broker::{InheritedSubject, ReadPosition},
    message::subject::{covers, matches, overlaps},
};

/// A subject that a consumer takes, or has taken.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subscribed {
    /// The consumer's name.
    #[serde(skip)]
    pub consumer: String,
    /// The subject, which can have wildcards.
    pub subject: String,
    /// The name under which the inbox records the subject's messages.
    pub inbox: String,
    /// Whether an operator has removed the subject. Its last messages can still be on their way.
    pub is_removed: bool,
    /// Where the subject's messages begin: after a move on JetStream, at the positions of the old consumer. After a removal, at
    /// the consumer's own positions of that time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub moved_at: Vec<ReadPosition>,
    /// After the removal of a partner, the last number in the consumer's queue that can wait outside the order of its key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aside_until: Option<i64>,
}

impl Subscribed {
    /// Creates the entry of a subject whose messages go into `inbox`.
    #[must_use]
    pub fn new(consumer: &str, subject: &str, inbox: &str) -> Self {
        Self {
            consumer: consumer.to_owned(),
            subject: subject.to_owned(),
            inbox: inbox.to_owned(),
            ..Self::default()
        }
    }

    fn is_partner_of(&self, other: &Self) -> bool {
        self.consumer != other.consumer
            && self.inbox == other.inbox
            && overlaps(&self.subject, &other.subject)
    }
}

/// The recorded subjects of all consumers of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubjectRecord(pub Vec<Subscribed>);

/// The messages of a subject that a new consumer has to get from the old one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The old consumer.
    pub from: String,
    /// The new consumer.
    pub to: String,
    /// The subjects, which can have wildcards.
    pub subjects: Vec<String>,
}

impl SubjectRecord {
    /// Returns the entries of one consumer, also the removed ones.
    pub fn of<'a>(&'a self, consumer: &str) -> impl Iterator<Item = &'a Subscribed> + Clone {
        self.0
            .iter()
            .filter(move |entry| entry.consumer == consumer)
    }

    /// Returns the entries that no operator has removed.
    pub fn current(&self) -> impl Iterator<Item = &Subscribed> + Clone {
        self.0.iter().filter(|entry| !entry.is_removed)
    }

    /// Returns the narrowest entry of `consumer` that covers `subject`. A current entry comes before a removed one.
    #[must_use]
    pub fn entry(&self, consumer: &str, subject: &str) -> Option<&Subscribed> {
        let covering = self
            .of(consumer)
            .filter(|entry| covers(&entry.subject, subject));
        covering.reduce(|best, entry| {
            let is_narrower =
                entry.is_removed == best.is_removed && covers(&best.subject, &entry.subject);
            if is_narrower || best.is_removed && !entry.is_removed {
                entry
            } else {
                best
            }
        })
    }

    /// Returns the name of the inbox in which `consumer` records the messages of `subject`.
    #[must_use]
    pub fn inbox<'a>(&'a self, consumer: &'a str, subject: &str) -> &'a str {
        self.entry(consumer, subject)
            .map_or(consumer, |entry| &entry.inbox)
    }

    /// Returns the names of all inboxes of `consumer`, beginning with its own name.
    #[must_use]
    pub fn inboxes<'a>(&'a self, consumer: &'a str) -> Vec<&'a str> {
        let mut names = vec![consumer];
        for entry in self.of(consumer) {
            if !names.contains(&&*entry.inbox) {
                names.push(&entry.inbox);
            }
        }
        names
    }

    /// Works like [`inboxes`](Self::inboxes), without the consumer's own name if all its subjects have other inboxes.
    #[must_use]
    pub fn inboxes_in_use<'a>(&'a self, consumer: &'a str) -> Vec<&'a str> {
        let mut names = self.inboxes(consumer);
        if names.len() > 1 && self.of(consumer).all(|entry| entry.inbox != consumer) {
            names.remove(0);
        }
        names
    }

    /// Returns the current entries of other consumers that share an inbox and some of `subject` with `consumer`.
    pub fn partners<'a>(
        &'a self,
        consumer: &str,
        subject: &str,
    ) -> impl Iterator<Item = &'a Subscribed> {
        let own = self.entry(consumer, subject);
        self.current().filter(move |other| {
            own.is_some_and(|own| own.is_partner_of(other)) && overlaps(&other.subject, subject)
        })
    }

    /// Returns the subjects of the other consumers with which `consumer` has an unfinished move.
    #[must_use]
    pub fn shared_subjects(&self, consumer: &str) -> Vec<&str> {
        let is_partner = |other: &&Subscribed| {
            self.of(consumer)
                .any(|own| !own.is_removed && own.is_partner_of(other))
        };
        let partners = self.current().filter(is_partner);
        partners.map(|other| &*other.subject).collect()
    }

    /// Returns whether another consumer with the same inbox gets a message of `consumer` with this subject.
    #[must_use]
    pub fn is_shared(&self, consumer: &str, subject: &str) -> bool {
        self.partners(consumer, subject)
            .any(|other| matches(&other.subject, subject))
    }

    /// Returns whether messages from the time of a finished move can still wait outside the order of their keys.
    pub(crate) fn has_copies_aside(&self, consumer: &str) -> bool {
        self.of(consumer).any(|entry| entry.aside_until.is_some())
    }

    /// Returns the subjects that have come to `consumer` from another consumer.
    #[must_use]
    pub fn moved_to(&self, consumer: &str) -> Vec<InheritedSubject> {
        let moved = self
            .of(consumer)
            .filter(|entry| !entry.is_removed && !entry.moved_at.is_empty());
        moved
            .map(|entry| InheritedSubject {
                subject: entry.subject.clone(),
                positions: entry.moved_at.clone(),
            })
            .collect()
    }
}
