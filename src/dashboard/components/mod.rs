//! Parts of pages.

pub(super) mod audit;
pub(super) mod buttons;
pub(super) mod consumers;
pub(super) mod curves;
pub(super) mod links;
pub(super) mod path;
pub(super) mod problems;
pub(super) mod replays;
pub(super) mod story;
pub(super) mod totals;
