//! The addresses of pages, as the browser sees them.

use axum::http::Uri;
use url::{Url, form_urlencoded};

#[derive(Clone)]
pub(super) struct Urls {
    /// The path of the overview. It can end with a slash.
    home: String,
    /// The path and query of the requested page, below `home`.
    current: String,
}

impl Urls {
    /// `original` is the URI that the server has received, and `nested` the part that the dashboard's router sees.
    pub(super) fn new(public_url: Option<&Url>, original: &Uri, nested: &Uri) -> Self {
        let mounted = original.path().strip_suffix(nested.path());
        let home = public_url.map_or(mounted.unwrap_or(original.path()), Url::path);
        let current = nested.path_and_query().map_or("/", |path| path.as_str());
        // The outcome of a change is the last parameter, and is not shown again after the next change.
        let outcome = current.rfind("&done=").or_else(|| current.rfind("?done="));
        let current = &current[..outcome.unwrap_or(current.len())];
        Self {
            // Two slashes would begin the name of a host.
            home: format!("/{}", home.trim_start_matches(['/', '\\'])),
            current: current.to_owned(),
        }
    }

    /// The address of `page`, which begins with a slash and can have a query.
    pub(super) fn to(&self, page: &str) -> String {
        match page.strip_prefix('/') {
            Some(query) if query.is_empty() || query.starts_with('?') => self.home.clone() + query,
            _ => format!("{}{page}", self.home.trim_end_matches('/')),
        }
    }

    /// The address of a page that a request has named. An address outside the dashboard becomes the overview.
    pub(super) fn to_untrusted(&self, page: &str) -> String {
        let path = page.split('?').next().unwrap_or_default();
        let name = path.strip_prefix('/');
        let is_page =
            name.is_some_and(|name| name.bytes().all(|c| c.is_ascii_lowercase() || c == b'-'));
        let is_valid = is_page && page.bytes().all(|c| c.is_ascii_graphic());
        self.to(if is_valid { page } else { "/" })
    }

    /// The address of `path` with a query.
    pub(super) fn with(&self, path: &str, query: &[(&str, &str)]) -> String {
        self.to(&with_query(path, query))
    }

    pub(super) fn current(&self) -> &str {
        &self.current
    }

    pub(super) fn cookie_path(&self) -> &str {
        match self.home.trim_end_matches('/') {
            "" => "/",
            path => path,
        }
    }
}

/// Leaves out empty values.
pub(super) fn with_query(path: &str, query: &[(&str, &str)]) -> String {
    let pairs = query.iter().filter(|(_, value)| !value.is_empty());
    let mut encoded = form_urlencoded::Serializer::new(String::new());
    match encoded.extend_pairs(pairs).finish().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}
