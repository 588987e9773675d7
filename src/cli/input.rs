//! Reads what operators save and type.

use std::time::Duration;

/// Decodes a text as editors save it: in UTF-8, or with a BOM also in UTF-16. Returns `None` for other bytes.
pub(super) fn text(bytes: &[u8]) -> Option<String> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    (!has_errors).then(|| text.into_owned())
}

/// Reads a file with a text. The error does not quote the file's name, which can be a secret that was passed by mistake.
#[cfg(feature = "cli")]
pub(super) fn read_text(path: &std::path::Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    text(&bytes).ok_or_else(|| "it is not saved as UTF-8".to_owned())
}

/// Parses a time such as `1h30m`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    // humantime takes this unit for months.
    if text
        .split(|it: char| !it.is_alphabetic())
        .any(|unit| unit == "M")
    {
        return Err("the unit `M` is ambiguous: write `m` for minutes, or `months`".to_owned());
    }
    humantime::parse_duration(text).map_err(|error| error.to_string())
}
