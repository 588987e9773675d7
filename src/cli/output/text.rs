//! Defines [`Text`], which is escaped when it is created. So a message's content cannot send control sequences to the
//! operator's terminal.

use std::{fmt, ops::Add};

use anstyle::{AnsiColor, Style};

use super::escape;

/// An escaped line, or a part of a line, with its colours.
#[derive(Debug, Clone, Default)]
pub(crate) struct Text(String);

impl Text {
    fn styled(style: Style, text: impl fmt::Display) -> Self {
        let safe = escape::line(&text.to_string());
        Self(format!("{style}{safe}{style:#}"))
    }
}

pub(crate) fn plain(text: impl fmt::Display) -> Text {
    Text::styled(Style::new(), text)
}

/// Returns the value as plain text, or `-` for `None`.
pub(crate) fn optional(value: Option<impl fmt::Display>) -> Text {
    value.map_or_else(|| dim("-"), plain)
}

pub(crate) fn bold(text: impl fmt::Display) -> Text {
    Text::styled(Style::new().bold(), text)
}

pub(crate) fn dim(text: impl fmt::Display) -> Text {
    Text::styled(Style::new().dimmed(), text)
}

pub(crate) fn good(text: impl fmt::Display) -> Text {
    Text::styled(AnsiColor::Green.on_default(), text)
}

pub(crate) fn warning(text: impl fmt::Display) -> Text {
    Text::styled(AnsiColor::Yellow.on_default().bold(), text)
}

pub(crate) fn bad(text: impl fmt::Display) -> Text {
    Text::styled(AnsiColor::Red.on_default().bold(), text)
}

pub(crate) fn command(text: impl fmt::Display) -> Text {
    Text::styled(AnsiColor::Cyan.on_default(), text)
}

impl Add for Text {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0 + &other.0)
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        plain(text)
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        plain(text)
    }
}
