//! The history of a message in the order of time, with a lane for each consumer.

use std::time::{Duration, SystemTime};

use maud::{Markup, html};

use super::links;
use crate::{
    admin::{EntryKind, HistoryEntry, MessageHistory},
    dashboard::{
        text::{capitalized, counted, due, prose, rfc3339, time_of_day},
        urls::Urls,
    },
};

/// Further consumers have no lane, so that the text keeps its room.
const MAX_LANES: usize = 6;

struct Row<'a> {
    time: Markup,
    lane: Lane<'a>,
    mark: &'static str,
    content: Markup,
}

#[derive(Clone, Copy, PartialEq)]
enum Lane<'a> {
    /// The outbox and the stream. The first consumer continues this lane.
    Trunk,
    Consumer(&'a str),
    /// The audit log does not say which consumer's copy an operator has changed.
    Operator,
    /// The line between the past and the future.
    Now,
}

fn lane(consumer: Option<&str>) -> Lane<'_> {
    consumer.map_or(Lane::Trunk, Lane::Consumer)
}

pub(in crate::dashboard) const fn is_waiting(entry: &HistoryEntry) -> bool {
    matches!(entry.kind, EntryKind::Waiting | EntryKind::Stuck)
}

/// The time in a UUID of version 7.
pub(in crate::dashboard) fn created_at(history: &MessageHistory) -> Option<SystemTime> {
    let (seconds, nanos) = history.message_id?.get_timestamp()?.to_unix();
    let at = SystemTime::UNIX_EPOCH.checked_add(Duration::new(seconds, nanos))?;
    // Another publisher can choose any id.
    Some(at).filter(|at| *at <= SystemTime::now())
}

fn exact(at: SystemTime) -> Markup {
    let (time, now) = (rfc3339(at), rfc3339(SystemTime::now()));
    let date = time.get(..10).filter(|date| !now.starts_with(date));
    html! { time datetime=(time) { (time_of_day(at, 12)) @if let Some(date) = date { " " small { (date) } } } }
}

pub(in crate::dashboard) fn section(urls: &Urls, history: &MessageHistory) -> Markup {
    let rows = rows(urls, history);
    let mut lanes = Vec::new();
    // The longest lanes are on the left.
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
    let has_operator_lane = lanes.len() > 1 && rows.iter().any(|row| row.lane == Lane::Operator);
    let column = |row: &Row<'_>| match row.lane {
        Lane::Trunk => Some(0),
        Lane::Operator => Some(if has_operator_lane { lanes.len() } else { 0 }),
        lane => lanes.iter().position(|other| *other == lane),
    };
    let columns: Vec<_> = rows.iter().map(column).collect();
    let first_of_consumers = rows
        .iter()
        .position(|row| matches!(row.lane, Lane::Consumer(_)));
    let fork = first_of_consumers.unwrap_or_default().saturating_sub(1);
    html! {
        section #story {
            h2 { "Its history" }
            ol.story {
                @for (index, row) in rows.iter().enumerate() {
                    li.now[row.lane == Lane::Now] {
                        (row.time)
                        span.lanes {
                            @for lane in 0..lanes.len() + usize::from(has_operator_lane) {
                                i class=(if lane < lanes.len() { lines(&rows, &columns, fork, lane, index) } else { String::new() }) {
                                    @if columns[index] == Some(lane) { b class=(row.mark) {} }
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

/// The CSS classes of the lines above and below one row of a lane.
fn lines(
    rows: &[Row<'_>],
    columns: &[Option<usize>],
    fork: usize,
    lane: usize,
    row: usize,
) -> String {
    let start = if lane == 0 { 0 } else { fork };
    let end = columns.iter().rposition(|column| *column == Some(lane));
    let end = end.unwrap_or(start);
    let dead = rows
        .iter()
        .zip(columns)
        .position(|(row, column)| *column == Some(lane) && row.mark == "mark dead");
    let is_dead = |row: usize| dead.is_some_and(|dead| dead <= row);
    if row == start && lane > 0 {
        return "fork".to_owned();
    }
    let above = (start < row && row <= end).then(|| if is_dead(row - 1) { "lay" } else { "up" });
    let below = (start <= row && row < end).then(|| if is_dead(row) { "lies" } else { "down" });
    [above, below]
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join(" ")
}

fn rows<'a>(urls: &Urls, history: &'a MessageHistory) -> Vec<Row<'a>> {
    let label = |text: &str| html! { span.time { (text) } };
    let mut rows = vec![Row {
        time: created_at(history).map_or_else(|| label(""), exact),
        lane: Lane::Trunk,
        mark: "mark",
        content: html! { h3 { "Created" } @if let Some(name) = &history.event_type { p { code { (name) } } } },
    }];
    let (waiting, past): (Vec<_>, Vec<_>) =
        history.entries.iter().partition(|entry| is_waiting(entry));
    rows.extend(past.into_iter().map(|entry| past_row(urls, history, entry)));
    if !waiting.is_empty() || !history.dead_letters.is_empty() {
        rows.push(Row {
            time: html! { time { (time_of_day(SystemTime::now(), 8)) } },
            lane: Lane::Now,
            mark: "",
            content: html! { h3 { "Now" } },
        });
    }
    for entry in waiting {
        let pending = history
            .pending
            .iter()
            .find(|it| it.consumer == entry.consumer);
        let (time, mark) = match (entry.kind, pending.and_then(|it| it.next_attempt_at)) {
            (EntryKind::Stuck, _) => (label("after you act"), "mark stuck"),
            (_, Some(at)) => (due(at), "mark late"),
            _ => (label("next"), "mark late"),
        };
        let content = html! {
            h3 { "It waits in " (links::consumer(urls, entry.consumer.as_deref())) }
            p { (prose(&capitalized(&entry.text))) }
            @if let Some(id) = &entry.link { p { "It is blocked by " (links::message(urls, id)) } }
        };
        rows.push(Row {
            time,
            lane: lane(entry.consumer.as_deref()),
            mark,
            content,
        });
    }
    rows.extend(history.dead_letters.iter().map(|letter| Row {
        time: label("after you act"),
        lane: lane(letter.consumer.as_deref()),
        mark: "mark stuck",
        content: html! { h3 { (letter.consumer.as_deref().unwrap_or("The outbox")) " waits for you" } },
    }));
    rows
}

fn past_row<'a>(urls: &Urls, history: &MessageHistory, entry: &'a HistoryEntry) -> Row<'a> {
    let consumer = entry.consumer.as_deref();
    let letter = history
        .dead_letters
        .iter()
        .find(|letter| entry.link == Some(letter.id.into()));
    let (mark, content) = match (entry.kind, letter) {
        (EntryKind::Dead, Some(letter)) => (
            "mark dead",
            html! {
                h3 {
                    @if consumer.is_some() { (links::consumer(urls, consumer)) } @else { "The relay" }
                    " made it a dead letter" @if letter.attempts > 0 { " after " (counted(letter.attempts.into(), "attempt")) }
                }
                pre.error { (letter.error) }
                @if let Some(first) = &letter.first_error { p { "The first error was:" } pre.error { (first) } }
                p { a href=(urls.with("/dead-letters", &[("cause", &letter.cause())])) { "Dead letters with this cause" } }
            },
        ),
        (EntryKind::Handled, _) => (
            "mark",
            html! { h3 { (links::consumer(urls, consumer)) " handled it" } },
        ),
        (EntryKind::Published, _) => (
            "mark",
            html! { h3 { "Published" } p { (prose(entry.text.trim_start_matches("published "))) } },
        ),
        _ => ("mark hand", html! { h3 { (entry.text) } }),
    };
    let lane = if entry.kind == EntryKind::Operator {
        Lane::Operator
    } else {
        lane(consumer)
    };
    Row {
        time: exact(entry.at),
        lane,
        mark,
        content,
    }
}
