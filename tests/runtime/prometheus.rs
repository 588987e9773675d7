//! The metrics and the alert rules, as Prometheus reads them.

use std::{path::Path, process::Stdio};

use metrics_exporter_prometheus::PrometheusBuilder;
use outbox::Bus;
use outbox_tests::{Database, eventually, program};
use tokio::{io::AsyncWriteExt, process::Command};

use crate::support::shop::{Act, DEADLINE, Running, Script, Shop, shipping};

const ALERTS: &str = include_str!("../../docs/monitoring/alerts.yml");

/// Runs promtool in the folder of the rules, and fails if it finds a fault.
async fn promtool(arguments: &[&str], input: &str) {
    let mut child = Command::new(program("promtool", "promtool"))
        .args(arguments)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/monitoring"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).await.unwrap();
    drop(stdin);
    let output = child.wait_with_output().await.unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&printed)
    );
}

/// Returns the text after each `start` in the rules, up to the end of the line or of the quotes.
fn in_alerts(start: &str) -> impl Iterator<Item = &'static str> {
    let rests = ALERTS.split(start).skip(1);
    rests.filter_map(|rest| rest.split(['\n', '"']).next())
}

#[tokio::test]
async fn each_alert_has_a_test_and_a_section_of_the_runbook() {
    promtool(&["test", "rules", "alerts_test.yml"], "").await;
    let tests = include_str!("../../docs/monitoring/alerts_test.yml");
    for name in in_alerts("- alert: ") {
        assert!(tests.contains(&format!("alertname: {name}\n")), "{name}");
    }
    let runbook = include_str!("../../docs/production/runbook.md").to_lowercase();
    for anchor in in_alerts("runbook.md#") {
        let heading = format!("\n## {}\n", anchor.replace('-', " "));
        assert!(runbook.contains(&heading), "{anchor}");
    }
}

#[test]
fn each_kind_of_problem_has_an_alert() {
    let alerted = in_alerts("code=\"").chain(in_alerts("code=~\""));
    let alerted: Vec<_> = alerted.flat_map(|codes| codes.split('|')).collect();
    let kinds = include_str!("../../outbox-core/src/problem/kind.rs");
    let (_, variants) = kinds.split_once("pub enum ProblemKind {").unwrap();
    let (variants, _) = variants.split_once("\n}").unwrap();
    let variants = variants
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['/', '#']));
    // A kind that is always a notice needs no alert.
    for kind in variants
        .filter_map(|line| line.strip_suffix(','))
        .filter(|kind| *kind != "StreamHistory")
    {
        let is_its_code = |code: &&str| code.replace('-', "").eq_ignore_ascii_case(kind);
        assert!(alerted.iter().any(is_its_code), "{kind}");
    }
}

/// A process does not report dead letters in its health. Only the overview finds them, as it does for `outbox check`.
#[tokio::test]
async fn the_metrics_of_two_services_show_whose_check_fails() {
    let recorder = PrometheusBuilder::new()
        .set_buckets(&[1.0])
        .unwrap()
        .build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let exporter = recorder.handle();
    let await_lines = async |expected: &[&str]| {
        eventually("the metrics", DEADLINE, async || {
            let text = exporter.render();
            let has_all = expected
                .iter()
                .all(|wanted| text.lines().any(|line| line == *wanted));
            if has_all { Ok(text) } else { Err(text) }
        })
        .await
    };
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|number, _| if number == 1 { Act::Reject } else { Act::Ship });
    let shop_runs = Running::start(shop.bus.runtime().state(script).consumer(shipping()));
    let other_db = Database::Sqlite.fresh().await;
    let billing = Bus::new("billing", other_db.connection.clone());
    billing.migrate().await.unwrap();
    let billing_runs = Running::start(billing.runtime());
    shop.order(1).await;
    shop.order(2).await;
    shop.await_effects([2]).await;

    let dead_letters = r#"outbox_problems{service="shop",code="dead-letters",component=""}"#;
    let text = await_lines(&[
        &format!("{dead_letters} 1"),
        r#"outbox_running{service="shop"} 1"#,
        r#"outbox_running{service="billing"} 1"#,
    ])
    .await;
    assert!(
        !text.contains(r#"outbox_problems{service="billing""#),
        "{text}"
    );
    promtool(&["check", "metrics"], &text).await;

    shop_runs.stop().await;
    await_lines(&[
        &format!("{dead_letters} 0"),
        r#"outbox_running{service="shop"} 0"#,
        r#"outbox_running{service="billing"} 1"#,
    ])
    .await;
    billing_runs.stop().await;
}
