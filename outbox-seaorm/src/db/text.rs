//! Makes error texts fit for the columns of every database.

/// The longest error text that is stored, in bytes.
pub(crate) const MAX_ERROR: usize = 2_000;

/// Cuts an error's text to [`MAX_ERROR`] bytes, and marks the cut with `…`. Also replaces NUL, which PostgreSQL cannot
/// store.
pub(crate) fn clip(text: Option<&str>) -> Option<String> {
    // NUL is replaced before the length is checked, because the replacement has more bytes.
    let text = text?.replace('\0', "\u{fffd}");
    if text.len() <= MAX_ERROR {
        return Some(text);
    }
    let end = text.floor_char_boundary(MAX_ERROR - '…'.len_utf8());
    Some(format!("{}…", &text[..end]))
}

/// Returns `text` with a `?` for each character outside ASCII. Every encoding can store the result.
pub(crate) fn ascii(text: &str) -> String {
    text.replace(|character: char| !character.is_ascii(), "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_cut_between_characters() {
        let text = "🦀".repeat(600);
        let cut = clip(Some(&text)).unwrap();
        assert!(cut.len() <= MAX_ERROR && cut.len() > MAX_ERROR - 4);
        assert!(text.starts_with(cut.strip_suffix('…').unwrap()));
        let fits = "é".repeat(MAX_ERROR / 2);
        assert_eq!(clip(Some(&fits)), Some(fits));
        assert!(clip(Some(&"\0".repeat(MAX_ERROR))).unwrap().len() <= MAX_ERROR);
        assert_eq!(clip(Some("a\0b")).as_deref(), Some("a\u{fffd}b"));
        assert_eq!(clip(None), None);
    }
}
