//! Reads the addresses of AsyncAPI channels. An address is a subject with parameters, such as
//! `shop.{tenant}.orders.placed`.

/// Returns the name between the braces, if this token of an address is a parameter.
fn parameter(token: &str) -> Option<&str> {
    token.strip_circumfix('{', '}')
}

/// Returns the names of the parameters in `address`.
pub(super) fn parameters(address: &str) -> impl Iterator<Item = &str> {
    address.split('.').filter_map(parameter)
}

/// Replaces each parameter in `address` with `value`.
pub(super) fn fill(address: &str, value: &str) -> String {
    let tokens: Vec<_> = address
        .split('.')
        .map(|token| parameter(token).map_or(token, |_| value))
        .collect();
    tokens.join(".")
}

/// Returns what the namespace in a contract's settings for NATS puts before each subject.
pub(super) fn prefix(nats: Option<&serde_json::Value>) -> String {
    nats.and_then(|nats| nats["namespace"].as_str())
        .map_or_default(|namespace| format!("{namespace}."))
}

/// The extension of the document with the service's streams and names in NATS.
pub(crate) const NATS: &str = "x-outbox-nats";
