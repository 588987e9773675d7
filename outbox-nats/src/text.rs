//! Formats errors and text from other programs for headers, log lines and protocol messages.

/// Returns the text of an error, followed by the texts of its sources.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// Returns `text` as one line of at most `limit` bytes. Control characters are escaped, and a cut is marked with `…`.
pub(crate) fn one_line(text: &str, limit: usize) -> String {
    let mut out = String::with_capacity(text.len().min(limit));
    // This is the last length of `out` that leaves room for `…`.
    let mut cut_at = 0;
    for char in text.trim().chars() {
        if out.len() + '…'.len_utf8() <= limit {
            cut_at = out.len();
        }
        match char {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            // Line and paragraph separators are no control characters, but are taken for line ends.
            char if char.is_control() || matches!(char, '\u{2028}' | '\u{2029}') => {
                out.extend(char.escape_unicode());
            }
            char => out.push(char),
        }
        if out.len() > limit {
            out.truncate(cut_at);
            out.truncate(out.trim_end().len());
            out.push('…');
            break;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::one_line;

    #[test]
    fn stays_in_one_line_and_within_its_limit() {
        assert_eq!(
            one_line(" a\r\n\u{2028}b\u{0} ", 100),
            "a\\r\\n\\u{2028}b\\u{0}"
        );
        assert_eq!(one_line("ääää", 7), "ää…");
        assert_eq!(one_line("ääää", 8), "ääää");
        assert_eq!(one_line("ab   ", 2), "ab");
        assert_eq!(one_line("ab   cd", 8 - 2), "ab…");
        assert_eq!(one_line("a\n\nb", 6), "a\\n\\nb");
        assert_eq!(one_line("a\n\nbc", 6), "a\\n…");
    }
}
