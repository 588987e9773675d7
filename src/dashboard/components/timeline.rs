//! Draws the history of a message as a timeline, with one row per step, and one vertical line per consumer.
//!
//! The line of a consumer is called its lane. The rows show the past, then "Now", then what the message waits for.

use std::time::{Duration, SystemTime};

use maud::{Html, html};

use super::{links, mark::Mark};
use crate::{
    admin::{DeadLetterSummary, EntryKind, HistoryEntry, MessageHistory, MessageState},
    dashboard::{
        text::{TimePrecision, capitalized, counted, due, prose, rfc3339, time_of_day},
        urls::Urls,
    },
};

/// The most consumers that get a lane, which is a vertical line in the timeline. More lanes would leave too little room
/// for the text.
const MAX_LANES: usize = 6;

struct TimelineRow<'a> {
    time: Html,
    lane: Lane<'a>,
    mark: Mark,
    content: Html,
}

/// The vertical line of the timeline on which a row's status symbol (its [`Mark`]) is drawn.
#[derive(Clone, Copy, PartialEq)]
enum Lane<'a> {
    /// The lane of the outbox and the stream. It shares the first column with the lane of one consumer.
    Trunk,
    Consumer(&'a str),
    /// The lane of operators' actions. The audit log does not say which consumer's copy an operator has changed.
    Operator,
    /// The row "Now" between the past and the future, which has no mark.
    Now,
}

fn lane(consumer: Option<&str>) -> Lane<'_> {
    consumer.map_or(Lane::Trunk, Lane::Consumer)
}

pub(in crate::dashboard) const fn is_waiting(entry: &HistoryEntry) -> bool {
    matches!(entry.kind, EntryKind::Waiting | EntryKind::Stuck)
}

/// Returns the time at which the message was created, if its id is a UUID that contains a time, as version 7 does.
pub(in crate::dashboard) fn created_at(history: &MessageHistory) -> Option<SystemTime> {
    let (seconds, nanos) = history.message_id?.get_timestamp()?.to_unix();
    let at = SystemTime::UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))?;
    // A publisher in another system can choose any id, so a time in the future is not trusted.
    Some(at).filter(|at| *at <= SystemTime::now())
}

/// Renders the time of a past step. The date is added unless the step happened today.
fn exact_time(at: SystemTime) -> Html {
    let time = rfc3339(at);
    let now = rfc3339(SystemTime::now());
    let date = time.get(..10).filter(|date| !now.starts_with(date));
    html! {
        time datetime=(time) {
            (time_of_day(at, TimePrecision::Millisecond))
            @if let Some(date) = date { " " small { (date) } }
        }
    }
}

/// Renders words in the place of a time, for a step whose time is unknown.
fn time_label(text: &str) -> Html {
    html! { span.time { (text) } }
}

pub(in crate::dashboard) fn section(urls: &Urls, history: &MessageHistory) -> Html {
    let rows = rows(urls, history);
    let layout = LaneLayout::new(&rows);
    html! {
        section #story {
            h2 { "Its history" }
            ol.story {
                @for (index, row) in rows.iter().enumerate() {
                    li.now[row.lane == Lane::Now] {
                        (row.time)
                        span.lanes {
                            @for column in 0..layout.column_count {
                                i class=(layout.line_classes(column, index)) {
                                    @if layout.mark_columns[index] == Some(column) { b class=(row.mark) {} }
                                }
                            }
                        }
                        div { (row.content) }
                    }
                }
            }
        }
    }
}

/// The layout of the timeline's drawing. Each column has the vertical line (the lane) of one consumer, and each row has
/// its status symbol (its mark) in one column.
struct LaneLayout<'a> {
    rows: &'a [TimelineRow<'a>],
    /// The column of each row's mark. `None` for the row "Now", and for a consumer that has no lane.
    mark_columns: Vec<Option<usize>>,
    /// The number of columns that have a line.
    line_count: usize,
    /// The number of all columns. The marks of operators can have a last column, which has no line.
    column_count: usize,
    /// The index of the row at which the consumers' lanes branch off the first column.
    fork_row: usize,
}

impl<'a> LaneLayout<'a> {
    fn new(rows: &'a [TimelineRow<'a>]) -> Self {
        let lanes = lanes_with_lines(rows);
        // With several consumers, the actions of operators get a separate column. On one consumer's line, an action
        // would seem to have changed only that consumer's copy of the message.
        let has_operator_column =
            lanes.len() > 1 && rows.iter().any(|row| row.lane == Lane::Operator);
        let mark_column = |row: &TimelineRow<'_>| match row.lane {
            Lane::Operator if has_operator_column => Some(lanes.len()),
            Lane::Trunk | Lane::Operator => Some(0),
            lane => lanes.iter().position(|other| *other == lane),
        };
        let first_consumer_row = rows
            .iter()
            .position(|row| matches!(row.lane, Lane::Consumer(_)));
        Self {
            rows,
            mark_columns: rows.iter().map(mark_column).collect(),
            line_count: lanes.len(),
            column_count: if has_operator_column {
                lanes.len() + 1
            } else {
                lanes.len()
            },
            fork_row: first_consumer_row.unwrap_or_default().saturating_sub(1),
        }
    }

    /// Returns the CSS classes for one cell of the timeline. The classes draw the column's vertical line in two parts:
    /// above the row's symbol, and below it.
    ///
    /// The upper part has the class `up` if it is solid, and `lay` if it is dashed. The lower part has the class `down`
    /// if it is solid, and `lies` if it is dashed. The line is dashed from the row in which the message became a dead
    /// letter. The class `fork` begins a line that branches off the column to its left.
    fn line_classes(&self, column: usize, row: usize) -> String {
        if column >= self.line_count {
            return String::new();
        }
        let start = if column == 0 { 0 } else { self.fork_row };
        if column > 0 && row == start {
            return "fork".to_owned();
        }
        let last_mark = self
            .mark_columns
            .iter()
            .rposition(|other| *other == Some(column));
        let end = last_mark.unwrap_or(start);
        let dead_row = self
            .rows
            .iter()
            .zip(&self.mark_columns)
            .position(|(row, other)| *other == Some(column) && row.mark == Mark::Dead);
        let is_dead_at = |row: usize| dead_row.is_some_and(|dead_row| dead_row <= row);
        let mut classes = Vec::new();
        if start < row && row <= end {
            classes.push(if is_dead_at(row - 1) { "lay" } else { "up" });
        }
        if start <= row && row < end {
            classes.push(if is_dead_at(row) { "lies" } else { "down" });
        }
        classes.join(" ")
    }
}

/// Returns the consumers that get a vertical line, from left to right, or only [`Lane::Trunk`] if no row has a
/// consumer. The consumer whose last row comes latest is on the left.
fn lanes_with_lines<'a>(rows: &[TimelineRow<'a>]) -> Vec<Lane<'a>> {
    let mut lanes = Vec::new();
    for row in rows.iter().rev() {
        if matches!(row.lane, Lane::Consumer(_))
            && !lanes.contains(&row.lane)
            && lanes.len() < MAX_LANES
        {
            lanes.push(row.lane);
        }
    }
    if lanes.is_empty() {
        lanes.push(Lane::Trunk);
    }
    lanes
}

fn rows<'a>(urls: &Urls, history: &'a MessageHistory) -> Vec<TimelineRow<'a>> {
    let mut rows = vec![TimelineRow {
        time: created_at(history).map_or_else(|| time_label(""), exact_time),
        lane: Lane::Trunk,
        mark: Mark::Healthy,
        content: html! { h3 { "Created" } @if let Some(name) = &history.event_type { p { code { (name) } } } },
    }];
    let (waiting, past): (Vec<_>, Vec<_>) =
        history.entries.iter().partition(|entry| is_waiting(entry));
    rows.extend(past.into_iter().map(|entry| past_row(urls, history, entry)));
    if !waiting.is_empty() || !history.dead_letters.is_empty() {
        rows.push(TimelineRow {
            time: html! { time { (time_of_day(SystemTime::now(), TimePrecision::Second)) } },
            lane: Lane::Now,
            mark: Mark::Neutral,
            content: html! { h3 { "Now" } },
        });
    }
    rows.extend(
        waiting
            .into_iter()
            .map(|entry| waiting_row(urls, history, entry)),
    );
    rows.extend(history.dead_letters.iter().map(|letter| TimelineRow {
        time: time_label("after you act"),
        lane: lane(letter.consumer.as_deref()),
        mark: Mark::Stuck,
        content: html! { h3 { (letter.consumer.as_deref().unwrap_or("The outbox")) " waits for you" } },
    }));
    rows
}

fn waiting_row<'a>(
    urls: &Urls,
    history: &MessageHistory,
    entry: &'a HistoryEntry,
) -> TimelineRow<'a> {
    let pending = history
        .pending
        .iter()
        .find(|message| message.consumer == entry.consumer);
    let next_attempt_at = pending.and_then(|message| message.next_attempt_at);
    let is_running = pending.is_some_and(|message| message.state == MessageState::Running);
    let (time, mark) = match (entry.kind, next_attempt_at) {
        (EntryKind::Stuck, _) => (time_label("after you act"), Mark::Stuck),
        _ if is_running => (time_label("now"), Mark::Healthy),
        (_, Some(at)) => (due(at), Mark::Late),
        _ => (time_label("next"), Mark::Late),
    };
    let content = html! {
        h3 { @if is_running { "It runs in " } @else { "It waits in " } (links::consumer(urls, entry.consumer.as_deref())) }
        p { (prose(&capitalized(&entry.text))) }
        @if let Some(id) = &entry.link { p { "It is blocked by " (links::message(urls, id)) } }
    };
    TimelineRow {
        time,
        lane: lane(entry.consumer.as_deref()),
        mark,
        content,
    }
}

fn dead_letter_content(urls: &Urls, consumer: Option<&str>, letter: &DeadLetterSummary) -> Html {
    html! {
        h3 {
            @if consumer.is_some() { (links::consumer(urls, consumer)) } @else { "The relay" }
            " made it a dead letter"
            @if letter.attempts > 0 { " after " (counted(letter.attempts.into(), "attempt")) }
        }
        pre.error { (letter.error) }
        @if let Some(first) = &letter.first_error { p { "The first error was:" } pre.error { (first) } }
        p { a href=(urls.with("/dead-letters", &[("cause", &letter.cause())])) { "Dead letters with this cause" } }
    }
}

fn past_row<'a>(urls: &Urls, history: &MessageHistory, entry: &'a HistoryEntry) -> TimelineRow<'a> {
    let consumer = entry.consumer.as_deref();
    let letter = history
        .dead_letters
        .iter()
        .find(|letter| entry.link == Some(letter.id.into()));
    let (mark, content) = match (entry.kind, letter) {
        (EntryKind::Dead, Some(letter)) => {
            (Mark::Dead, dead_letter_content(urls, consumer, letter))
        }
        (EntryKind::Handled, _) => (
            Mark::Healthy,
            html! { h3 { (links::consumer(urls, consumer)) " handled it" } },
        ),
        (EntryKind::Cancelled, _) => (
            Mark::Healthy,
            html! { h3 { (links::consumer(urls, consumer)) " cancelled it" } },
        ),
        (EntryKind::Replaced, _) => (
            Mark::Healthy,
            html! { h3 { (links::consumer(urls, consumer)) " replaced it with a newer message of its key" } },
        ),
        (EntryKind::Failed, _) => (
            Mark::Late,
            html! { h3 { "Earlier failures" } p { (prose(&format!("It {}", entry.text))) } },
        ),
        (EntryKind::Published, _) => (
            Mark::Healthy,
            html! { h3 { "Published" } p { (prose(entry.text.trim_start_matches("published "))) } },
        ),
        _ => (Mark::Manual, html! { h3 { (entry.text) } }),
    };
    let lane = if entry.kind == EntryKind::Operator {
        Lane::Operator
    } else {
        lane(consumer)
    };
    TimelineRow {
        time: exact_time(entry.at),
        lane,
        mark,
        content,
    }
}
