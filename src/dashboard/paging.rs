//! Divides a list into numbered pages. A list whose rows have ascending ids continues after its last id instead.

use std::num::NonZeroU16;

use maud::{Html, html};
use serde::Deserialize;

/// The number of rows on one page of a listing.
pub(super) const PAGE_SIZE: u32 = 100;

/// The query parameter `page`.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct Paging {
    page: Option<NonZeroU16>,
}

impl Paging {
    fn number(self) -> u32 {
        self.page.map_or(1, |page| page.get().into())
    }

    /// Returns the number of rows up to the end of this page.
    pub(super) fn end(self) -> u32 {
        self.number() * PAGE_SIZE
    }

    /// Returns the number of rows to read. One further row shows that there is a next page.
    pub(super) fn limit(self) -> u32 {
        self.end() + 1
    }

    /// Returns this page of the list that begins with `rows`.
    pub(super) fn of<T>(self, rows: &[T]) -> &[T] {
        rows.chunks(PAGE_SIZE as usize)
            .nth(self.number() as usize - 1)
            .unwrap_or_default()
    }

    /// Renders the links to the pages beside this one. `count` rows were read. `address` gets the number of a page.
    pub(super) fn links(self, count: usize, address: impl Fn(&str) -> String) -> Html {
        let has_next = count > self.end() as usize;
        html! {
            @if has_next || self.number() > 1 {
                p.acts.bulk {
                    span.soft { "Page " (self.number()) }
                    @if self.number() > 1 { a href=(address(&(self.number() - 1).to_string())) { "Previous page" } }
                    @if has_next { a href=(address(&(self.number() + 1).to_string())) { "Next page" } }
                }
            }
        }
    }
}
