//! Converts binary payloads to hexadecimal text and back.

/// Returns two hexadecimal digits per byte. `xxd -r -p` converts this format back to bytes.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// Reverses [`encode`]. Returns `None` if `text` has an odd length, or a pair of characters is no hexadecimal number.
#[cfg(feature = "testing")]
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    let byte_at = |index| u8::from_str_radix(text.get(index..index + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte_at).collect()
}
