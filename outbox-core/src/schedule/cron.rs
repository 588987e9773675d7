//! This module defines schedules by a cron expression and a time zone.

use std::time::SystemTime;

use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Year},
};
use jiff::{Timestamp, tz::TimeZone};
use uuid::Uuid;

use super::recurring::{Recurring, ScheduleError};
use crate::{
    bus::{Bus, Provenance, PublishOptions},
    message::{envelope::TraceContext, event::IntegrationEvent},
    name,
    store::Store,
    telemetry::Chain,
};

/// The times at which a recurring event is published. Each such time is a *period*. Pass it to
/// [`Runtime::schedule`](struct.Runtime.html#method.schedule).
///
/// Each period is handled, and a slow handler can run for several periods at the same time.
/// [`Consumer::latest_per_key`](crate::Consumer::latest_per_key) prevents that.
///
/// # Daylight saving time
///
/// A schedule with fixed times of day, such as `30 2 * * *` or `0 2,14 * * *`, has each of these times once per day. If
/// the clock skips such a time, the event is published at the end of the skipped hour. If such a time occurs twice, the
/// event is published only at the first occurrence.
///
/// A schedule with `*` or a step in its seconds, minutes or hours, such as `*/15 * * * *`, follows the clock: it has no
/// periods in the skipped hour, and has periods in both passes of the repeated hour.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a schedule does nothing until it is passed to `Runtime::schedule`"]
pub struct Schedule {
    name: String,
    expression: String,
    time_zone: String,
    headers: Vec<(String, String)>,
}

impl Schedule {
    /// A schedule with a cron expression: minute, hour, day of month, month, and day of week (0 and 7 are Sunday). An
    /// optional sixth field in front has the seconds. `@daily`, `L` for the last day, and `MON#2` work, too.
    ///
    /// `name` identifies the schedule within the service, across deploys. It has 1 to 64 ASCII letters, digits, `-` and `_`.
    pub fn cron(name: impl Into<String>, expression: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            expression: expression.into(),
            time_zone: "UTC".to_owned(),
            headers: Vec::new(),
        }
    }

    /// The IANA time zone of the expression, such as `Europe/Berlin`. Default: UTC, and never the zone of the host.
    ///
    /// The rules come from the host's time zone database. A host without one uses a copy that is compiled into the
    /// program.
    pub fn time_zone(mut self, name: impl Into<String>) -> Self {
        self.time_zone = name.into();
        self
    }

    /// Adds a header to the event of each period, as [`PublishOptions::header`] does.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Checks the schedule, and serialises its event.
    pub(crate) fn with_event<S: Store>(
        self,
        bus: &Bus<S>,
        event: &impl IntegrationEvent,
    ) -> Result<Recurring, ScheduleError> {
        let refuse = |why: String| ScheduleError::new(&self.name, why);
        name::check(&self.name).map_err(|why| refuse(format!("its {why}")))?;
        let calendar = self.parse().map_err(refuse)?;
        // The trace context is empty, because the schedule's events do not belong to the trace in which the runtime is
        // built.
        // Each period replaces the id. With an id, all processes write the same bytes, so a repeated period is a copy.
        let mut options = PublishOptions::new()
            .id(uuid::Uuid::nil())
            .trace(TraceContext::new(None, None));
        options.headers.clone_from(&self.headers);
        let record = bus
            .encoder()
            .record(event, options, &Provenance::none())
            .map_err(|error| refuse(error.to_string()))?;
        let targets = bus
            .targets_of(&record.subject)
            .map_err(|error| refuse(Chain(&error).to_string()))?;
        let text: [&str; 8] = [
            &self.expression,
            &self.time_zone,
            &targets.join(" "),
            &record.event_type,
            &record.version.to_string(),
            &record.subject,
            record.key.as_deref().unwrap_or_default(),
            &record.headers,
        ];
        let definition = Uuid::new_v5(&Uuid::NAMESPACE_OID, text.join("\0").as_bytes());
        Ok(Recurring {
            name: self.name,
            definition: Uuid::new_v5(&definition, &record.payload),
            period_after: Box::new(move |time| calendar.period_after(time)),
            targets: targets.into_iter().map(str::to_owned).collect(),
            record,
        })
    }

    fn parse(&self) -> Result<CronCalendar, String> {
        let Self {
            expression,
            time_zone,
            ..
        } = self;
        check_steps(expression)?;
        // Years are refused. A schedule with a year would end, and each later start of the runtime would then fail.
        let parser = CronParser::builder()
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard);
        let cron = parser.build().parse(expression).map_err(|error| {
            format!("`{expression}` is not a cron expression such as `0 3 * * *`: {error}")
        })?;
        let zone = TimeZone::get(time_zone).map_err(|_| {
            format!(
                "the time zone `{time_zone}` is unknown; use an IANA name such as `Europe/Berlin`"
            )
        })?;
        let calendar = CronCalendar { cron, zone };
        match calendar.period_after(SystemTime::now()) {
            Some(_) => Ok(calendar),
            None => Err(format!(
                "no date matches `{expression}`; check its day and month"
            )),
        }
    }
}

/// Refuses a step that exceeds its field. A step starts again with each hour, day or month, so `*/90 * * * *` would mean
/// hourly.
fn check_steps(expression: &str) -> Result<(), String> {
    const FIELDS: [(&str, u64); 6] = [
        ("days of a week", 7),
        ("months of a year", 12),
        ("days of a month", 31),
        ("hours of a day", 24),
        ("minutes of an hour", 60),
        ("seconds of a minute", 60),
    ];
    for (field, (units, count)) in expression.split_whitespace().rev().zip(FIELDS) {
        let step = |part: &str| part.split_once('/')?.1.parse::<u64>().ok();
        if let Some(part) = field.split(',').find(|part| step(part) > Some(count)) {
            return Err(format!(
                "the step of `{part}` in `{expression}` exceeds the {count} {units}, and cron would ignore it; put the step \
                 into the next larger field, or list the times. For example, every 90 minutes takes the two schedules \
                 `0 0-21/3 * * *` and `30 1-22/3 * * *`"
            ));
        }
    }
    Ok(())
}

/// A parsed cron expression with its time zone.
struct CronCalendar {
    cron: Cron,
    zone: TimeZone,
}

impl CronCalendar {
    /// Returns the first period after `time`.
    fn period_after(&self, time: SystemTime) -> Option<SystemTime> {
        // Periods fall on whole seconds, so the fraction is dropped.
        let seconds = time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs();
        let timestamp = Timestamp::from_second(seconds.try_into().ok()?).ok()?;
        let next = self
            .cron
            .find_next_occurrence(&timestamp.to_zoned_datetime(self.zone.clone()), false);
        next.ok()?.try_into().ok()
    }
}
