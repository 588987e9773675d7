//! The addresses of channels: subjects with parameters, such as `shop.{tenant}.orders.placed`.

fn parameter(token: &str) -> Option<&str> {
    token.strip_prefix('{')?.strip_suffix('}')
}

/// The names of the parameters.
pub(super) fn parameters(address: &str) -> impl Iterator<Item = &str> {
    address.split('.').filter_map(parameter)
}

/// The address with `value` for each parameter.
pub(crate) fn fill(address: &str, value: &str) -> String {
    let tokens = address.split('.');
    let tokens = tokens.map(|token| parameter(token).map_or(token, |_| value));
    tokens.collect::<Vec<_>>().join(".")
}
