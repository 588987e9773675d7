//! The page of defaults agrees with the `Debug` output of new builders.

use std::time::Duration;

use outbox::{Backoff, Bus, HandlerOptions, JetStream, RelayOptions, SeaOrm, handlers};

use crate::support::shop::ship;

fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_once(' ')?;
    let unit = match unit {
        "ms" => Duration::from_millis(1),
        "s" => Duration::from_secs(1),
        "min" => Duration::from_mins(1),
        "h" => Duration::from_hours(1),
        "days" => Duration::from_hours(24),
        _ => return None,
    };
    Some(unit * number.parse().ok()?)
}

/// A value of the page, as `Debug` prints it.
fn as_debug(value: &str) -> String {
    let value = value.replace([',', '`'], "");
    if let Some((first, last)) = value.split_once(" to ") {
        return format!(
            "{:?}",
            Backoff::exponential(duration(first).unwrap(), duration(last).unwrap())
        );
    }
    match value.split_once(' ') {
        Some((number, "KiB")) => (number.parse::<u64>().unwrap() << 10).to_string(),
        Some((number, "MiB")) => (number.parse::<u64>().unwrap() << 20).to_string(),
        Some(_) => format!("{:?}", duration(&value).unwrap()),
        None => value,
    }
}

#[tokio::test]
async fn the_documented_defaults_are_those_of_the_code() {
    let db = sea_orm::Database::connect("sqlite::memory:").await.unwrap();
    let page = include_str!("../../docs/reference/defaults.md");
    let mut compared = 0;
    for section in page.split("\n## `").skip(1) {
        let code = match section.split_once('`').unwrap().0 {
            "#[handler]" => format!("{:?}", HandlerOptions::default()),
            "Consumer" => format!("{:?}", handlers![ship]),
            "Runtime" => format!("{:?}", Bus::new("shop", db.clone()).runtime()),
            "RelayOptions" => format!("{:?}", RelayOptions::default()),
            "Bus::builder" => format!("{:?}", Bus::builder("shop", db.clone())),
            "SeaOrm::builder" => format!("{:?}", SeaOrm::builder(db.clone())),
            "JetStream::builder" => format!("{:?}", JetStream::builder()).replace('"', ""),
            other => panic!("no builder is called {other}"),
        };
        for row in section.lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            let field = match cells[1].trim_matches('`') {
                "connect_timeout" => "connection_timeout",
                "lease_duration" => "lease",
                "read_batch_size" => "batch",
                "max_in_flight" => "window",
                "max_buffered_rows" => "buffered",
                "max_buffered_bytes" => "buffered_bytes",
                option => option,
            };
            // The relay chooses this default when it knows its broker.
            let value = as_debug(if field == "keep_confirmed" {
                "None"
            } else {
                cells[2]
            });
            assert!(
                [',', ' ']
                    .iter()
                    .any(|end| code.contains(&format!(" {field}: {value}{end}"))),
                "{row}\n{code}"
            );
            compared += 1;
        }
    }
    assert!(compared > 30, "only {compared} rows were found");
}
