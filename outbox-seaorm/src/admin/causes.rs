//! Groups dead letters by their errors.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime},
};

use outbox_core::{broker::DeadLetterId, serde_time, store::HeldReason};
use serde::Serialize;
use uuid::Uuid;

use super::{
    error::AdminError,
    handle::Admin,
    selection::MessageFilter,
    summary::{DeadLetterSummary, of_letter, of_row},
};
use crate::dead_letter::read;

const PAGE: usize = 1000;
const VARIANTS: usize = 5;
/// The number of different errors per cause that are counted.
const COUNTED_VARIANTS: usize = 100;
const RECENT: Duration = Duration::from_secs(60);
/// A number after one of these words names the error, so it is no value.
const CODE_WORDS: [&str; 5] = ["http", "status", "code", "sqlstate", "errno"];

/// Dead letters with the same consumer, event type, reason and error. Errors that differ only in ids, numbers and quoted
/// values are the same. Errors with different status codes, such as `HTTP 503` and `HTTP 422`, are not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DeadLetterCause {
    /// Its id, for [`MessageFilter::cause`]. The same cause always has the same id.
    pub id: String,
    /// The consumer that could not handle the messages. `None` for events of the outbox.
    pub consumer: Option<String>,
    /// The event's stable name, if it could be read.
    pub event_type: Option<String>,
    /// Why they became dead letters, such as `out-of-attempts`.
    pub reason: String,
    /// The error, with `…` in place of the values that differ between the dead letters.
    pub error: String,
    /// Up to five of the different errors, each with its count, the most frequent first. Empty if all errors are equal.
    pub variants: Vec<(String, u64)>,
    /// The number of dead letters.
    pub count: u64,
    /// How many of them became dead letters in the last minute.
    pub last_minute: u64,
    /// When the first one became a dead letter.
    #[serde(with = "serde_time")]
    pub first: SystemTime,
    /// When the last one became a dead letter.
    #[serde(with = "serde_time")]
    pub last: SystemTime,
    /// The last one.
    pub example: DeadLetterId,
}

impl DeadLetterSummary {
    /// The id of its [cause](DeadLetterCause).
    #[must_use]
    pub fn cause(&self) -> String {
        let folded = tokens(&self.error).into_iter();
        let folded: String = folded
            .map(|(is_value, text)| if is_value { "…" } else { text })
            .collect();
        let parts = [
            self.consumer.as_deref().unwrap_or_default(),
            self.event_type.as_deref().unwrap_or_default(),
            &self.reason,
            &folded,
        ];
        let id = Uuid::new_v5(&Uuid::NAMESPACE_OID, parts.join("\n").as_bytes());
        let mut id = id.simple().to_string();
        id.truncate(8);
        id
    }
}

impl Admin {
    /// Groups the dead letters that match by cause, the most frequent one first. Reads all of them.
    pub async fn causes(&self, filter: &MessageFilter) -> Result<Vec<DeadLetterCause>, AdminError> {
        let mut causes = Causes::default();
        self.scan(filter, usize::MAX, |letter| causes.add(&letter))
            .await?;
        Ok(causes.finish())
    }

    /// As [`causes`](Self::causes), but reads only a part of the dead letters, so that a million of them do not slow it down:
    /// the `most` oldest of the outbox, and those of consumers that have one of the `most` latest numbers.
    pub async fn latest_causes(
        &self,
        filter: &MessageFilter,
        most: u64,
    ) -> Result<Vec<DeadLetterCause>, AdminError> {
        let mut causes = Causes::default();
        let mut add = |letter: DeadLetterSummary| {
            if letter.matches(filter, letter.dead_at) {
                causes.add(&letter);
            }
        };
        let (mut after, mut read) = (0, 0);
        while filter.consumer.is_none() && read < most {
            let rows = self.held_page(HeldReason::Dead, after, PAGE).await?;
            let Some(last) = rows.last() else { break };
            (after, read) = (last.id, read + rows.len() as u64);
            rows.iter().map(of_row).for_each(&mut add);
        }
        for (last, _) in read::latest(self.store(), 1).await? {
            let mut after = last.saturating_sub(most);
            while after < last {
                let consumer = filter.consumer.as_deref();
                let page = read::list(self.store(), consumer, after, PAGE).await?;
                after = page.last().map_or(last, |(number, _)| *number);
                for (number, letter) in page.iter().filter(|(number, _)| *number <= last) {
                    add(of_letter(*number, letter));
                }
            }
        }
        Ok(causes.finish())
    }
}

/// Each cause, with the tokens that all of its errors share.
#[derive(Default)]
pub(super) struct Causes(HashMap<String, (DeadLetterCause, Vec<String>)>);

impl Causes {
    pub(super) fn add(&mut self, letter: &DeadLetterSummary) {
        let tokens = tokens(&letter.error).into_iter().map(|(_, text)| text);
        let (cause, shared) = self.0.entry(letter.cause()).or_insert_with_key(|id| {
            let cause = DeadLetterCause {
                id: id.clone(),
                consumer: letter.consumer.clone(),
                event_type: letter.event_type.clone(),
                reason: letter.reason.clone(),
                error: String::new(),
                variants: Vec::new(),
                count: 0,
                last_minute: 0,
                first: letter.dead_at,
                last: letter.dead_at,
                example: letter.id,
            };
            (cause, tokens.clone().map(str::to_owned).collect())
        });
        for (shared, token) in shared.iter_mut().zip(tokens) {
            if shared != token {
                "…".clone_into(shared);
            }
        }
        let has_room = cause.variants.len() < COUNTED_VARIANTS;
        match cause.variants.iter_mut().find(|it| it.0 == letter.error) {
            Some((_, count)) => *count += 1,
            None if has_room => cause.variants.push((letter.error.clone(), 1)),
            None => {}
        }
        cause.count += 1;
        cause.last_minute += u64::from(letter.dead_at.elapsed().unwrap_or_default() < RECENT);
        cause.first = cause.first.min(letter.dead_at);
        if letter.dead_at >= cause.last {
            (cause.last, cause.example) = (letter.dead_at, letter.id);
        }
    }

    pub(super) fn finish(self) -> Vec<DeadLetterCause> {
        let finish = |(mut cause, shared): (DeadLetterCause, Vec<String>)| {
            cause.error = shared.concat();
            cause
                .variants
                .sort_by_key(|(_, count)| std::cmp::Reverse(*count));
            let differ = cause.variants.len() > 1;
            cause.variants.truncate(if differ { VARIANTS } else { 0 });
            cause
        };
        let mut causes: Vec<_> = self.0.into_values().map(finish).collect();
        causes.sort_by(|a, b| b.count.cmp(&a.count).then_with(|| a.id.cmp(&b.id)));
        causes
    }
}

/// Splits an error into parts, each with whether it is a value: a quoted text, or a word with a digit.
fn tokens(error: &str) -> Vec<(bool, &str)> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    let (mut tokens, mut rest) = (Vec::new(), error);
    let (mut last_word, mut after_word) = ("", false);
    while let Some(first) = rest.chars().next() {
        // The apostrophe of a word opens no quotation.
        if let Some(inner) = rest.strip_prefix(['"', '\'', '`']).filter(|_| !after_word)
            && let Some((quoted, after)) = inner.split_once(first)
        {
            let quote = &rest[..1];
            tokens.extend([(false, quote), (true, quoted), (false, quote)]);
            (rest, last_word) = (after, "");
            continue;
        }
        let end = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let (token, after) = rest.split_at(end.max(first.len_utf8()));
        let is_code = token.len() <= 5
            && CODE_WORDS
                .iter()
                .any(|word| last_word.eq_ignore_ascii_case(word));
        tokens.push((
            token.contains(|c: char| c.is_ascii_digit()) && !is_code,
            token,
        ));
        (rest, after_word) = (after, end > 0);
        if after_word {
            last_word = token;
        }
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes_of(errors: &[&str]) -> Vec<(String, usize)> {
        let mut causes = Causes::default();
        for error in errors {
            let letter = serde_json::json!({
                "id": "consumer:1", "subject": "", "reason": "", "error": error, "attempts": 1, "replays": 0, "size": 0,
                "first_failed_at": null, "dead_at": "2020-01-01T00:00:00Z",
            });
            causes.add(&serde_json::from_value(letter).unwrap());
        }
        let causes = causes.finish().into_iter();
        causes.map(|it| (it.error, it.variants.len())).collect()
    }

    #[test]
    fn only_the_values_that_differ_are_folded() {
        let errors = [
            "order 17 of \"Ann\" can't be shipped: relation \"depot\" is missing, HTTP 503",
            "order 018f-a1b2 of \"Bo Li\" can't be shipped: relation \"depot\" is missing, HTTP 503",
            "order 17 of \"Ann\" can't be shipped: relation \"depot\" is missing, HTTP 422",
        ];
        let folded = "order … of \"…\" can't be shipped: relation \"depot\" is missing, HTTP 503";
        assert_eq!(
            causes_of(&errors),
            [(folded.to_owned(), 2), (errors[2].to_owned(), 0)]
        );
        assert_eq!(causes_of(&["an open \" quote"])[0].0, "an open \" quote");
    }
}
