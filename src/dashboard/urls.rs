//! Builds the addresses of pages as the browser sees them, below the path at which the dashboard is mounted.

use axum::http::Uri;
use url::{Url, form_urlencoded};

/// The location of the dashboard and of the requested page, for one request.
#[derive(Clone)]
pub(super) struct Urls {
    /// The path of the overview. It can end with a slash.
    home: String,
    /// The path and query of the requested page, below `home`.
    current: String,
}

impl Urls {
    /// Finds the path at which the dashboard is mounted. `original` is the URI that the server has received, and
    /// `nested` is the rest of that URI below the mount path. The path of a `public_url` takes precedence.
    pub(super) fn new(public_url: Option<&Url>, original: &Uri, nested: &Uri) -> Self {
        let mounted = original.path().strip_suffix(nested.path());
        let home = public_url.map_or(mounted.unwrap_or(original.path()), Url::path);
        let requested = nested.path_and_query().map_or("/", |path| path.as_str());
        // The redirect after a change appends the query parameter `done`, which makes the page show the change's
        // result. Forms return to `current` after their own change, so `done` is removed from `current`. Otherwise the
        // old result would appear again.
        let outcome = requested
            .rfind("&done=")
            .or_else(|| requested.rfind("?done="));
        let current = &requested[..outcome.unwrap_or(requested.len())];
        Self {
            // The path gets exactly one leading slash, because a browser reads a path that begins with `//` or `/\` as
            // the address of another host.
            home: format!("/{}", home.trim_start_matches(['/', '\\'])),
            current: current.to_owned(),
        }
    }

    /// Returns the address of `page`, which begins with a slash and can have a query.
    pub(super) fn to(&self, page: &str) -> String {
        match page.strip_prefix('/') {
            Some(query) if query.is_empty() || query.starts_with('?') => self.home.clone() + query,
            _ => format!("{}{page}", self.home.trim_end_matches('/')),
        }
    }

    /// Returns the address of a page that the client has named, such as the target of a redirect. Any value that is not
    /// a page of the dashboard becomes the overview, so that a forged link cannot redirect to another site.
    pub(super) fn to_untrusted(&self, page: &str) -> String {
        let path = page.split('?').next().unwrap_or_default();
        let name = path.strip_prefix('/');
        let is_page =
            name.is_some_and(|name| name.bytes().all(|c| c.is_ascii_lowercase() || c == b'-'));
        let is_valid = is_page && page.bytes().all(|c| c.is_ascii_graphic());
        self.to(if is_valid { page } else { "/" })
    }

    /// Returns the address of `path` with a query.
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

/// Appends a query string to `path`. Parameters with an empty value are left out.
pub(super) fn with_query(path: &str, query: &[(&str, &str)]) -> String {
    let pairs = query.iter().filter(|(_, value)| !value.is_empty());
    let mut encoded = form_urlencoded::Serializer::new(String::new());
    match encoded.extend_pairs(pairs).finish().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}
