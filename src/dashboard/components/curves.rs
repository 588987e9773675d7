//! Curves of the last hour.

use std::time::{Duration, SystemTime};

use maud::{Markup, html};

use crate::{
    admin::Activity,
    dashboard::text::{number, time_of_day},
};

const MINUTES: usize = 60;
/// The curves leave out the empty minutes at their beginning, but show at least so many.
const MIN_MINUTES: usize = 10;

type Series = [u64; MINUTES];

struct Curve {
    name: &'static str,
    /// The CSS class while the curve is not flat.
    class: &'static str,
    values: Series,
    /// The values before this minute are unknown.
    known_from: usize,
    /// The present size of a backlog. `None` for a rate.
    level: Option<String>,
}

/// The sum for one consumer, or for all.
fn series(
    activity: &[Activity],
    consumer: Option<&str>,
    values: fn(&Activity) -> &[u64],
) -> Series {
    let mut sum = [0; MINUTES];
    let of_consumers = activity.iter().filter(|it| it.consumer.is_some());
    for it in of_consumers.filter(|it| consumer.is_none() || it.consumer.as_deref() == consumer) {
        sum.iter_mut()
            .zip(values(it))
            .for_each(|(sum, value)| *sum += value);
    }
    sum
}

pub(in crate::dashboard) fn handled_per_minute(
    activity: &[Activity],
    consumer: Option<&str>,
) -> u64 {
    series(activity, consumer, |it| &it.handled)[MINUTES - 1]
}

/// The curves of one consumer, or of the service. `backlog` is the present one. `since` gets a vertical line.
pub(in crate::dashboard) fn section(
    activity: &[Activity],
    consumer: Option<&str>,
    backlog: Option<u64>,
    since: Option<SystemTime>,
) -> Markup {
    let curve = |name, class, values| Curve {
        name,
        class,
        values,
        known_from: 0,
        level: None,
    };
    // The current minute is not over, so its count alone would look like a recovery.
    let rate = |values| {
        let mut rate = series(activity, consumer, values);
        rate[MINUTES - 1] = rate[MINUTES - 1].max(rate[MINUTES - 2]);
        rate
    };
    let mut pending = series(activity, consumer, |it| &it.pending);
    for outbox in activity
        .iter()
        .filter(|it| it.consumer.is_none() && consumer.is_none())
    {
        pending
            .iter_mut()
            .zip(&outbox.pending)
            .for_each(|(sum, value)| *sum += value);
    }
    pending[MINUTES - 1] = backlog.unwrap_or(pending[MINUTES - 1]);
    let all_handled = series(activity, None, |it| &it.handled);
    let is_cut = all_handled.iter().sum::<u64>() >= Activity::HANDLED_LIMIT;
    let curves = [
        Curve {
            level: Some(backlog.map_or("?".to_owned(), number)),
            ..curve("Backlog", "wait", pending)
        },
        Curve {
            known_from: if is_cut {
                (first_value(&all_handled) + 1).min(MINUTES - 1)
            } else {
                0
            },
            ..curve("Handled", "", series(activity, consumer, |it| &it.handled))
        },
        curve("Failed attempts", "wait", rate(|it| &it.failed)),
        curve("New dead letters", "need", rate(|it| &it.dead)),
    ];
    let start = curves.iter().map(|curve| first_value(&curve.values)).min();
    let start = start.unwrap_or_default().min(MINUTES - MIN_MINUTES);
    html! {
        section #hour {
            h2 { @if start == 0 { "The last hour" } @else { "The last " (MINUTES - start) " minutes" } }
            div.curves.tall[consumer.is_some()] { @for curve in &curves { (figure(curve, start, since)) } }
        }
    }
}

fn first_value(values: &Series) -> usize {
    values
        .iter()
        .position(|value| *value > 0)
        .unwrap_or(MINUTES)
}

fn figure(curve: &Curve, start: usize, since: Option<SystemTime>) -> Markup {
    let (width, first) = (MINUTES - 1 - start, curve.known_from.max(start));
    let values = &curve.values[first..];
    let most = values.iter().copied().max().unwrap_or_default();
    let point = |(x, value): (usize, &u64)| {
        let y = 40.0 - *value as f64 * 36.0 / most.max(1) as f64;
        format!("{x} {y:.1}")
    };
    let points: Vec<_> = (first - start..).zip(values).map(point).collect();
    let line = format!("M{}", points.join(" "));
    let now = SystemTime::now();
    let began = now - Duration::from_mins(width as u64);
    let since =
        since.and_then(|at| Some((at, at.duration_since(began).ok()?.as_secs_f64() / 60.0)));
    let last = number(curve.values[MINUTES - 1]);
    html! {
        figure class=(if most > 0 { curve.class } else { "" }) {
            figcaption {
                (curve.name) " "
                b { @match &curve.level { Some(level) => (level), None => { (last) " per minute" } } } " "
                span.soft { "at most " (number(most)) }
            }
            svg.plot viewBox={ "0 0 " (width) " 40" } preserveAspectRatio="none" role="img"
                aria-label={ (number(values[0])) " at first, at most " (number(most)) ", " (last) " now" } {
                path.area d={ (line) " " (width) " 40 " (first - start) " 40Z" } {}
                @if let Some((_, x)) = since { path.since d=(format!("M{x:.1} 0V40")) {} }
                path.line d=(line) {}
            }
            svg.axis aria-hidden="true" {
                text y="13" { (time_of_day(began, 5)) }
                @if let Some((at, x)) = since {
                    @let percent = x * 100.0 / width as f64;
                    // Nearer to an end, the labels would overlap.
                    @if (33.0..67.0).contains(&percent) { text x=(format!("{percent:.0}%")) y="13" text-anchor="middle" { (time_of_day(at, 5)) } }
                }
                text x="100%" y="13" text-anchor="end" { (time_of_day(now, 5)) }
            }
        }
    }
}
