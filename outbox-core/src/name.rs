//! This module checks the names of services and consumers. The names become parts of subjects, and of the names of
//! streams and durable consumers.

const LONGEST: usize = 64;

/// Checks a name. The error says why the name is not allowed.
pub fn check(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=LONGEST).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let name: String = name.chars().take(80).collect();
    Err(format!(
        "name {name:?} is not allowed: use 1 to {LONGEST} ASCII letters, digits, `-` and `_`"
    ))
}
