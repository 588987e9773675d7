//! Draws the curves of the last hour as SVG: the backlog, the handled messages, the failures and the new dead letters.

use std::{
    ops::Range,
    time::{Duration, SystemTime},
};

use maud::{Html, html};

use crate::{
    admin::{Activity, ConsumerOverview},
    dashboard::text::{TimePrecision, number, time_of_day},
};

const MINUTES: usize = 60;
/// The index of the current minute in a [`Series`].
const CURRENT_MINUTE: usize = MINUTES - 1;
/// The fewest minutes that the curves show. The curves leave out the empty minutes at the beginning of the hour, but
/// never become shorter than this.
const MIN_MINUTES: usize = 10;

/// One value per minute, the oldest first.
type Series = [u64; MINUTES];

struct Curve {
    name: &'static str,
    /// The CSS class that colours the curve, unless all of its values are zero.
    class: &'static str,
    values: Series,
    /// Whether the value of each minute is known. The curve has a gap at the other minutes.
    known: [bool; MINUTES],
    /// The current size of a backlog, for the caption. `None` if the curve shows a rate.
    level: Option<String>,
}

impl Curve {
    const fn new(name: &'static str, class: &'static str, values: &Series) -> Self {
        Self {
            name,
            class,
            values: *values,
            known: [true; MINUTES],
            level: None,
        }
    }

    /// Limits the curve to the minutes that a process has measured.
    fn measured(mut self, activities: &[Activity]) -> Self {
        let measured = activities.first().map_or(&[][..], |it| &it.measured);
        for (known, measured) in self.known.iter_mut().zip(measured) {
            *known = *measured;
        }
        self
    }

    /// Returns the ranges of consecutive known minutes, from the minute `start` on.
    fn segments(&self, start: usize) -> Vec<Range<usize>> {
        let mut segments = Vec::new();
        let mut first = start;
        for run in self.known[start..].chunk_by(|a, b| a == b) {
            if run[0] {
                segments.push(first..first + run.len());
            }
            first += run.len();
        }
        segments
    }
}

/// Sums the `values` of one consumer, or of all consumers if `consumer` is `None`. The outbox is not included.
fn series(
    activities: &[Activity],
    consumer: Option<&str>,
    values: fn(&Activity) -> &[u64],
) -> Series {
    let mut sum = [0; MINUTES];
    for activity in activities {
        if let Some(name) = &activity.consumer
            && consumer.is_none_or(|wanted| wanted == name)
        {
            add(&mut sum, values(activity));
        }
    }
    sum
}

fn add(sum: &mut Series, values: &[u64]) {
    for (total, value) in sum.iter_mut().zip(values) {
        *total += value;
    }
}

pub(in crate::dashboard) fn handled_per_minute(
    activities: &[Activity],
    consumer: Option<&str>,
) -> u64 {
    series(activities, consumer, |activity| &activity.handled)[CURRENT_MINUTE]
}

/// Returns the curve of the backlog, which ends with the `current` size. The service's backlog includes the outbox.
fn backlog_curve(activities: &[Activity], consumer: Option<&str>, current: Option<u64>) -> Curve {
    let mut pending = series(activities, consumer, |activity| &activity.pending);
    if consumer.is_none() {
        for outbox in activities
            .iter()
            .filter(|activity| activity.consumer.is_none())
        {
            add(&mut pending, &outbox.pending);
        }
    }
    let mut curve = Curve::new("Backlog", "wait", &pending).measured(activities);
    if let Some(current) = current {
        curve.values[CURRENT_MINUTE] = current;
        curve.known[CURRENT_MINUTE] = true;
    }
    curve.level = Some(current.map_or("?".to_owned(), number));
    curve
}

fn handled_curve(activities: &[Activity], consumer: Option<&str>) -> Curve {
    let handled = series(activities, consumer, |activity| &activity.handled);
    let mut curve = Curve::new("Handled", "", &handled);
    // Only the latest inbox rows are counted. If the count has reached its limit, the first minute with a value may be
    // incomplete, and the zeros before that minute do not mean that nothing was handled.
    let of_all = series(activities, None, |activity| &activity.handled);
    if of_all.iter().sum::<u64>() >= Activity::HANDLED_LIMIT {
        let first_known = (first_nonzero(&of_all) + 1).min(CURRENT_MINUTE);
        curve.known[..first_known].fill(false);
    }
    curve
}

/// Renders the curves of one consumer, or of the whole service if `consumer` is `None`. `backlog` is the current size
/// of the backlog. `since` is the time at which the worst problem began, which a vertical line marks.
pub(in crate::dashboard) fn section(
    activities: &[Activity],
    consumer: Option<&ConsumerOverview>,
    backlog: Option<u64>,
    since: Option<SystemTime>,
) -> Html {
    let name = consumer.map(|consumer| &*consumer.name);
    // The current minute is not over, so its lower count of failures would look like a recovery. The current minute
    // therefore shows at least the count of the previous minute.
    let failure_rate = |values| {
        let mut rate = series(activities, name, values);
        rate[CURRENT_MINUTE] = rate[CURRENT_MINUTE].max(rate[CURRENT_MINUTE - 1]);
        rate
    };
    let mut curves = vec![backlog_curve(activities, name, backlog)];
    if consumer.is_none_or(ConsumerOverview::has_inbox) {
        curves.push(handled_curve(activities, name));
    }
    curves.extend([
        Curve::new(
            "Failed attempts",
            "wait",
            &failure_rate(|activity| &activity.failed),
        )
        .measured(activities),
        Curve::new(
            "New dead letters",
            "need",
            &failure_rate(|activity| &activity.dead),
        )
        .measured(activities),
    ]);
    let first_active = curves
        .iter()
        .map(|curve| first_nonzero(&curve.values))
        .min();
    let start = first_active.unwrap_or_default().min(MINUTES - MIN_MINUTES);
    html! {
        section #hour {
            h2 { @if start == 0 { "The last hour" } @else { "The last " (MINUTES - start) " minutes" } }
            div.curves.tall[consumer.is_some()] { @for curve in &curves { (figure(curve, start, since)) } }
        }
    }
}

/// Returns the index of the first minute with a value above zero, or [`MINUTES`] if there is none.
fn first_nonzero(values: &Series) -> usize {
    values
        .iter()
        .position(|value| *value > 0)
        .unwrap_or(MINUTES)
}

/// Returns the x-coordinates at which a segment begins and ends. It extends half a minute beyond its first and last
/// point, so that a single minute is visible.
fn edges(segment: &Range<usize>, start: usize) -> (f64, f64) {
    let width = (CURRENT_MINUTE - start) as f64;
    let left = (segment.start - start) as f64 - 0.5;
    let right = (segment.end - start) as f64 - 0.5;
    (left.max(0.0), right.min(width))
}

/// Draws one curve from the minute `start` to the current minute. One unit on the x-axis is one minute.
fn figure(curve: &Curve, start: usize, since: Option<SystemTime>) -> Html {
    let width = CURRENT_MINUTE - start;
    let segments = curve.segments(start);
    let values = || segments.iter().flat_map(|it| &curve.values[it.clone()]);
    let most = values().copied().max().unwrap_or_default();
    let first = values().next().copied().unwrap_or_default();
    let mut line = String::new();
    let mut area = String::new();
    for segment in &segments {
        let (left, right) = edges(segment, start);
        // The plot is 40 units high, and its y-axis points down. The highest value stays 4 units below the top.
        let y = |minute: usize| 40.0 - curve.values[minute] as f64 * 36.0 / most.max(1) as f64;
        let point = |minute: usize| format!("{} {:.1}", minute - start, y(minute));
        let points = Vec::from_iter(segment.clone().map(point)).join(" ");
        let first_y = y(segment.start);
        let last_y = y(segment.end - 1);
        let path = format!("M{left} {first_y:.1} {points} {right} {last_y:.1}");
        line.push_str(&path);
        area.push_str(&[path, format!(" {right} 40 {left} 40Z")].concat());
    }
    let now = SystemTime::now();
    let began = now - Duration::from_mins(width as u64);
    let since_x = since
        .and_then(|at| at.duration_since(began).ok())
        .map(|offset| offset.as_secs_f64() / 60.0);
    let last = if curve.known[CURRENT_MINUTE] {
        number(curve.values[CURRENT_MINUTE])
    } else {
        "?".to_owned()
    };
    let axis_label = |at| time_of_day(at, TimePrecision::Minute);
    html! {
        figure class=(if most > 0 { curve.class } else { "" }) {
            figcaption {
                (curve.name) " "
                b { @match &curve.level { Some(level) => (level), None => { (last) " per minute" } } } " "
                span.soft { "at most " (number(most)) }
            }
            svg.plot viewBox={ "0 0 " (width) " 40" } preserveAspectRatio="none" role="img"
                aria-label={ (number(first)) " at first, at most " (number(most)) ", " (last) " now" } {
                path.area d=(area) {}
                @if let Some(x) = since_x { path.since d=(format!("M{x:.1} 0V40")) {} }
                path.line d=(line) {}
            }
            svg.axis aria-hidden="true" {
                text y="13" { (axis_label(began)) }
                @if let Some((at, x)) = since.zip(since_x) {
                    @let percent = x * 100.0 / width as f64;
                    // Outside the middle third, this label could overlap the label at an end of the axis.
                    @if (33.0..67.0).contains(&percent) {
                        text x=(format!("{percent:.0}%")) y="13" text-anchor="middle" { (axis_label(at)) }
                    }
                }
                text x="100%" y="13" text-anchor="end" { (axis_label(now)) }
            }
        }
    }
}
