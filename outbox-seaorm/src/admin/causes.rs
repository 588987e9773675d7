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
/// The most different errors that are shown per cause.
const VARIANTS: usize = 5;
/// The most different errors that are counted per cause.
const COUNTED_VARIANTS: usize = 100;
const RECENT: Duration = Duration::from_secs(60);
/// A number after one of these words is an error code, as in `HTTP 503`. Errors with different codes have different
/// causes.
const CODE_WORDS: [&str; 5] = ["http", "status", "code", "sqlstate", "errno"];

/// A group of dead letters with the same consumer, event type, reason and error. Errors that differ only in ids, numbers,
/// mail addresses, paths and quoted values count as one error. Errors with different status codes, such as `HTTP 503` and
/// `HTTP 422`, do not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DeadLetterCause {
    /// The id of the cause, for [`MessageFilter::cause`]. A cause always has the same id.
    pub id: String,
    /// The consumer that could not handle the messages. `None` for events of the outbox.
    pub consumer: Option<String>,
    /// The event's stable name, if it could be read.
    pub event_type: Option<String>,
    /// The reason why the messages became dead letters, such as `out-of-attempts`.
    pub reason: String,
    /// The error, with `…` in place of the values that differ between the dead letters.
    pub error: String,
    /// Up to five of the different errors, each with its count, the most frequent first. Empty if all errors are equal.
    pub variants: Vec<(String, u64)>,
    /// The number of dead letters.
    pub count: u64,
    /// The number of messages that became dead letters in the last minute.
    pub last_minute: u64,
    /// The time at which the first message became a dead letter.
    #[serde(with = "serde_time")]
    pub first: SystemTime,
    /// The time at which the last message became a dead letter.
    #[serde(with = "serde_time")]
    pub last: SystemTime,
    /// The id of the latest dead letter.
    pub example: DeadLetterId,
}

impl DeadLetterSummary {
    /// Returns the id of the dead letter's [cause](DeadLetterCause).
    #[must_use]
    pub fn cause(&self) -> String {
        let folded: String = tokens(&self.error)
            .into_iter()
            .map(ErrorToken::folded)
            .collect();
        let parts = [
            self.consumer.as_deref().unwrap_or_default(),
            self.event_type.as_deref().unwrap_or_default(),
            &self.reason,
            &folded,
        ];
        let hash = Uuid::new_v5(&Uuid::NAMESPACE_OID, parts.join("\n").as_bytes());
        let mut id = hash.simple().to_string();
        id.truncate(8);
        id
    }
}

impl Admin {
    /// Groups the dead letters that match by cause, the most frequent cause first. Reads all dead letters.
    pub async fn causes(&self, filter: &MessageFilter) -> Result<Vec<DeadLetterCause>, AdminError> {
        let mut causes = Causes::default();
        self.scan(filter, usize::MAX, |letter| causes.add(&letter))
            .await?;
        Ok(causes.finish())
    }

    /// Groups dead letters as [`causes`](Self::causes) does, but reads only a part of them, so that a million dead
    /// letters do not slow the call down. Reads the outbox's oldest dead letters until it has `most` of them. The dead
    /// letters of consumers are numbered in sequence, and only the last `most` numbers of that sequence are read.
    pub async fn latest_causes(
        &self,
        filter: &MessageFilter,
        most: u64,
    ) -> Result<Vec<DeadLetterCause>, AdminError> {
        let mut causes = Causes::default();
        let matcher = self.matcher(filter).await?;
        let mut add = |letter: DeadLetterSummary| {
            if letter.matches(&matcher, letter.dead_at) {
                causes.add(&letter);
            }
        };
        let mut after = 0;
        let mut rows_read = 0;
        while filter.consumer.is_none() && rows_read < most {
            let rows = self.held_page(HeldReason::Dead, after, PAGE).await?;
            let Some(last) = rows.last() else { break };
            after = last.id;
            rows_read += rows.len() as u64;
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

/// The causes of the dead letters that were added so far, by the id of the cause.
#[derive(Default)]
pub(super) struct Causes(HashMap<String, CauseGroup>);

impl Causes {
    pub(super) fn add(&mut self, letter: &DeadLetterSummary) {
        let tokens = tokens(&letter.error);
        self.0
            .entry(letter.cause())
            .or_insert_with_key(|id| CauseGroup::new(id, letter, &tokens))
            .add(letter, &tokens);
    }

    /// Returns the causes, the most frequent cause first.
    pub(super) fn finish(self) -> Vec<DeadLetterCause> {
        let mut causes: Vec<_> = self.0.into_values().map(CauseGroup::finish).collect();
        causes.sort_by(|a, b| b.count.cmp(&a.count).then_with(|| a.id.cmp(&b.id)));
        causes
    }
}

/// A [`DeadLetterCause`] under construction, to which dead letters are added one by one.
struct CauseGroup {
    cause: DeadLetterCause,
    /// The text of the cause's errors, split into [`ErrorToken`]s, with `…` in place of each token that differs between
    /// the errors.
    shared_tokens: Vec<String>,
}

impl CauseGroup {
    /// Creates the group that `letter` belongs to, without counting the letter.
    fn new(id: &str, letter: &DeadLetterSummary, tokens: &[ErrorToken<'_>]) -> Self {
        Self {
            cause: DeadLetterCause {
                id: id.to_owned(),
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
            },
            shared_tokens: tokens.iter().map(|token| token.text().to_owned()).collect(),
        }
    }

    fn add(&mut self, letter: &DeadLetterSummary, tokens: &[ErrorToken<'_>]) {
        for (shared, token) in self.shared_tokens.iter_mut().zip(tokens) {
            if shared != token.text() {
                "…".clone_into(shared);
            }
        }
        let cause = &mut self.cause;
        let has_room = cause.variants.len() < COUNTED_VARIANTS;
        match cause
            .variants
            .iter_mut()
            .find(|(error, _)| *error == letter.error)
        {
            Some((_, count)) => *count += 1,
            None if has_room => cause.variants.push((letter.error.clone(), 1)),
            None => {}
        }
        cause.count += 1;
        if letter.dead_at.elapsed().unwrap_or_default() < RECENT {
            cause.last_minute += 1;
        }
        cause.first = cause.first.min(letter.dead_at);
        if letter.dead_at >= cause.last {
            cause.last = letter.dead_at;
            cause.example = letter.id;
        }
    }

    fn finish(self) -> DeadLetterCause {
        let mut cause = self.cause;
        cause.error = self.shared_tokens.concat();
        if cause.variants.len() > 1 {
            cause
                .variants
                .sort_by_key(|(_, count)| std::cmp::Reverse(*count));
            cause.variants.truncate(VARIANTS);
        } else {
            // All errors are equal, so the list of different errors would only repeat `cause.error`.
            cause.variants.clear();
        }
        cause
    }
}

/// A part of an error's text.
#[derive(Clone, Copy)]
enum ErrorToken<'a> {
    /// A word or a character that all errors of a cause share.
    Literal(&'a str),
    /// A quoted text, a mail address, a path or a word with a digit. Values can differ between the errors of a cause.
    Value(&'a str),
}

impl<'a> ErrorToken<'a> {
    const fn text(self) -> &'a str {
        match self {
            Self::Literal(text) | Self::Value(text) => text,
        }
    }

    /// Returns the text of a literal, and `…` for a value.
    const fn folded(self) -> &'a str {
        match self {
            Self::Literal(text) => text,
            Self::Value(_) => "…",
        }
    }
}

/// Splits the text of an error into values and literals. An error code is no value, although it has digits.
fn tokens(error: &str) -> Vec<ErrorToken<'_>> {
    use ErrorToken::{Literal, Value};
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    let mut tokens = Vec::new();
    let mut rest = error;
    let mut last_word = "";
    let mut follows_word = false;
    while let Some(first) = rest.chars().next() {
        // An apostrophe directly after a word, as in "can't", opens no quotation.
        if !follows_word
            && let Some(inner) = rest.strip_prefix(['"', '\'', '`'])
            && let Some((quoted, after)) = inner.split_once(first)
        {
            let quote = &rest[..1];
            tokens.extend([Literal(quote), Value(quoted), Literal(quote)]);
            rest = after;
            last_word = "";
            continue;
        }
        if let Some((address, after)) = split_address(rest) {
            tokens.push(Value(address));
            rest = after;
            last_word = "";
            follows_word = true;
            continue;
        }
        // The next token is a whole word, or one character that belongs to no word.
        let word_len = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let other_len = if rest.starts_with("//") {
            2
        } else {
            first.len_utf8()
        };
        let (token, after) = rest.split_at(word_len.max(other_len));
        let is_code = token.len() <= 5
            && CODE_WORDS
                .iter()
                .any(|word| last_word.eq_ignore_ascii_case(word));
        let is_value = token.contains(|c: char| c.is_ascii_digit()) && !is_code;
        tokens.push(if is_value {
            Value(token)
        } else {
            Literal(token)
        });
        rest = after;
        follows_word = word_len > 0;
        if follows_word {
            last_word = token;
        }
    }
    tokens
}

/// Splits `text` after the mail address or the path with which it begins. The host of a URL is no part of its path.
fn split_address(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|c: char| c.is_whitespace() || ",;:()<>[]{}\"`".contains(c));
    let run = text[..end.unwrap_or(text.len())].trim_end_matches(['.', '!', '?']);
    let is_mail = run.starts_with(char::is_alphanumeric) && run.contains('@');
    let is_path = run.starts_with('/') && !run.starts_with("//");
    (is_mail || is_path).then(|| text.split_at(run.len()))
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
        causes
            .map(|cause| (cause.error, cause.variants.len()))
            .collect()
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
        let to_people = [
            "no mailbox ann@a.example.",
            "no mailbox b.o+x@mail.b.co.uk.",
            "no mailbox o'brien@c.ie.",
        ];
        assert_eq!(causes_of(&to_people), [("no mailbox ….".to_owned(), 3)]);
        let to_hosts = [
            "https://a.example/ann/x failed",
            "https://a.example/bo failed",
            "https://b.example/bo failed",
        ];
        assert_eq!(
            causes_of(&to_hosts),
            [
                ("https://a.example… failed".to_owned(), 2),
                (to_hosts[2].to_owned(), 0)
            ]
        );
        assert_eq!(causes_of(&["an open \" quote"])[0].0, "an open \" quote");
    }
}
