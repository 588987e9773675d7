//! This module removes the values of rows and payloads from the text of an error.
//!
//! Databases, their drivers and serde quote values in their messages, and a handler passes these on with `?`. The rules
//! work on the text, because the error's type is often lost: in `anyhow::Error`, in `format!`, or in a panic's message.

use std::error::Error;

/// The beginnings of messages that can quote values, each with the quotation marks of its values.
const QUOTING: &[(&str, &str)] = &[
    // sqlx, also inside SeaORM's errors. MySQL puts only names between backticks.
    ("error returned from database: ", "'\""),
    ("error occurred while decoding", "'\"`"),
    ("error occurred while encoding", "'\"`"),
    // SeaORM.
    ("Json Error: ", "'\"`"),
    ("Type Error: ", "'\"`"),
    ("Constraint Violated: ", "'\""),
    // The `Debug` output of sqlx's errors, as `unwrap` prints it.
    ("DatabaseError {", "\""),
    ("SqliteError {", "\""),
    ("ColumnDecode {", "\""),
    // The servers' most common messages with a value, as any driver passes them on.
    ("Duplicate entry ", "'"),
    ("invalid input ", "\""),
    // serde.
    ("invalid type: ", "\"`"),
    ("invalid value: ", "\"`"),
    ("unknown variant `", "`"),
    ("unknown field `", "`"),
];

/// The words after which a message has values without quotation marks: PostgreSQL's details, and SeaORM's unknown
/// variant of an `ActiveEnum`.
const BEFORE_BARE_VALUES: &[&str] = &["DETAIL: ", " enum: "];

/// The words after which a quoted identifier is a name in the schema or in the program.
const BEFORE_NAMES: &[&str] = &[
    "code:",
    "column",
    "constraint",
    "decoding",
    "field",
    "Field",
    "function",
    "index",
    "key",
    "relation",
    "schema",
    "table",
    "Table",
    "type",
    "view",
];

/// Replaces the values in `text`, which describes `error`, with `…`.
pub(crate) fn redact(mut text: String, error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    for message in causes.filter_map(raised_message) {
        text = text.replace(message, "a trigger or function has raised an error");
    }
    hide_values(text)
}

/// Returns the message of PostgreSQL's `RAISE` or MySQL's `SIGNAL`. It can have values in any place, without quotation marks.
#[cfg(feature = "sea-orm")]
fn raised_message<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e str> {
    // Wrappers hide the type of a `DbErr` or a `sqlx::Error`, and expose these sources of them.
    let error = match error.downcast_ref() {
        Some(sea_orm::RuntimeErr::SqlxError(error)) => error.as_database_error()?,
        _ => error
            .downcast_ref::<Box<dyn sqlx::error::DatabaseError>>()?
            .as_ref(),
    };
    let is_raised = matches!(error.code()?.as_ref(), "P0001" | "45000");
    Some(error.message()).filter(|message| is_raised && !message.is_empty())
}

#[cfg(not(feature = "sea-orm"))]
const fn raised_message<'e>(_: &'e (dyn Error + 'static)) -> Option<&'e str> {
    None
}

fn hide_values(mut text: String) -> String {
    let starts = QUOTING
        .iter()
        .filter_map(|(beginning, marks)| Some((text.find(beginning)?, *marks)));
    if let Some((start, marks)) = starts.min() {
        hide_quoted(&mut text, start, marks);
    }
    for words in BEFORE_BARE_VALUES {
        if let Some(start) = text.find(words) {
            text.replace_range(start + words.len().., "…");
        }
    }
    text
}

/// Hides the text from the first quoted value after `start` to the last one. Servers do not escape quotation marks inside
/// a value, so the marks between these two cannot be paired.
fn hide_quoted(text: &mut String, start: usize, marks: &str) {
    let mut of_values = Vec::new();
    let mut from = start;
    while let Some(offset) = text[from..].find(|character| marks.contains(character)) {
        let at = from + offset;
        let (before, quoted) = text.split_at(at);
        from = at + 1;
        if let Some(length) = name_length(before, quoted) {
            from = at + length;
        } else if !is_apostrophe(before, quoted) {
            of_values.push(at);
        }
    }
    match of_values[..] {
        [] => {}
        [first, .., last] if text[first..=first] == text[last..=last] => {
            text.replace_range(first + 1..last, "…");
        }
        [first, ..] => text.replace_range(first + 1.., "…"),
    }
}

/// Returns the length of the name, with its quotation marks, if `quoted` begins with one.
fn name_length(before: &str, quoted: &str) -> Option<usize> {
    let word = before.strip_suffix(' ')?.rsplit(' ').next()?;
    // An unknown field is a part of the payload.
    if !BEFORE_NAMES.contains(&word) || before.ends_with("unknown field ") {
        return None;
    }
    let (mark, rest) = quoted.split_at(1);
    let (name, _) = rest.split_once(mark)?;
    let is_identifier = |c: char| c.is_alphanumeric() || "_-.:<>".contains(c);
    name.chars().all(is_identifier).then_some(name.len() + 2)
}

/// Returns whether `quoted` begins with the apostrophe of a word, such as "doesn't".
fn is_apostrophe(before: &str, quoted: &str) -> bool {
    let is_inside = |rest: &str| rest.starts_with(char::is_alphabetic);
    before.ends_with(char::is_alphabetic) && quoted.strip_prefix('\'').is_some_and(is_inside)
}
