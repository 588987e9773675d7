//! Compares media types, such as `application/json; charset=utf-8`.

/// The media type of JSON.
pub const JSON: &str = "application/json";
/// The media type of Protobuf.
pub const PROTOBUF: &str = "application/protobuf";

/// Returns whether two media types name the same format. Case and parameters are ignored. The usual names of JSON are equivalent,
/// and so are those of Protobuf.
#[must_use]
pub fn is_same(one: &str, other: &str) -> bool {
    one == other || format(one) == format(other)
}

/// Returns whether a person can read and edit a payload of this media type.
#[must_use]
pub fn is_text(media_type: &str) -> bool {
    let format = format(media_type);
    format == JSON || format.starts_with("text/") || format.ends_with("xml")
}

/// Returns the usual name of the format, in lower case and without parameters.
pub(crate) fn format(media_type: &str) -> String {
    let essence = essence(media_type);
    // The format is named by the subtype, or by the subtype's suffix as in `application/vnd.shop+json`.
    match essence.rsplit(['/', '+']).next() {
        Some("json" | "x-json") => JSON.to_owned(),
        Some("protobuf" | "x-protobuf" | "proto" | "vnd.google.protobuf" | "x-google-protobuf") => {
            PROTOBUF.to_owned()
        }
        _ => essence,
    }
}

/// Returns a media type without its parameters, in lower case.
pub(crate) fn essence(media_type: &str) -> String {
    let (essence, _) = media_type.split_once(';').unwrap_or((media_type, ""));
    essence.trim().to_ascii_lowercase()
}

/// Reads JSON. Skips a byte order mark, as [RFC 8259](https://www.rfc-editor.org/rfc/rfc8259#section-8.1) allows.
pub(crate) fn read_json<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> serde_json::Result<T> {
    serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes))
}
