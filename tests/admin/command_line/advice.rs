//! The command line of each step of an advice does what the step means.

use outbox::{
    DeadKeyPolicy,
    admin::{Action, Advice, Component, MessageState, Step, View},
    cli::command_line,
    health::Problem,
};
use outbox_tests::Database;
use serde_json::json;

use super::{Cli, PROGRAM};
use crate::support::shop::{Act, Script, Shop, shipping};

/// One problem of each kind. serde names the kinds when it refuses another one.
fn every_problem(letter: &str, message: uuid::Uuid) -> Vec<Problem> {
    let refusal = serde_json::from_value::<Problem>(json!({ "code": "" }))
        .unwrap_err()
        .to_string();
    let codes = refusal.split('`').skip(3).step_by(2);
    let problem = |code| {
        let fields = json!({
            "code": code, "consumer": "shipping", "component": { "consumer": "shipping" }, "target": "default",
            "dead_letter": letter, "message_id": message, "count": 1, "paused": true, "error": "", "what": "", "subject": "",
            "by": "", "holder": "", "old": "", "new": "", "host": "", "looks_removed": true, "since": null, "at": "2030-01-01T00:00:00Z",
            "in_application": false, "total": 2, "schedule": "",
        });
        serde_json::from_value(fields).unwrap_or_else(|error| panic!("{code}: {error}"))
    };
    codes.map(problem).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_advice_has_a_command_that_works() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let cli = Cli::new(&shop.db.url);
    let ordered = shipping().ordered().on_dead_event(DeadKeyPolicy::Block);
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::new(|_, _| Act::Reject), ordered),
    );
    let message = shop.order_for(1, Some("ann")).await;
    shop.order_for(2, Some("ann")).await;
    let letter = shop.await_dead_letters(1).await[0].id.to_string();
    cli.await_list("messages blocked", 1).await;

    // The advice of a real problem repeats the flags.
    let problems = cli
        .json("check --service shop --nats-request-timeout '9 s'", 3)
        .await;
    let suggested = format!("{PROGRAM} --service shop --nats-request-timeout '9 s' trace {letter}");
    assert_eq!(problems[0]["command"], suggested, "{problems:?}");
    assert_eq!(cli.follow(&problems[0]["command"]).await.code, 0);
    relay.stop().await;
    consumer.stop().await;

    let problems = every_problem(&letter, message);
    assert!(problems.len() > 20, "{problems:?}");
    let relay = || Component::Relay("default".to_owned());
    let mut steps = vec![
        Step::Apply(Action::Pause(relay())),
        Step::Apply(Action::Resume(relay())),
    ];
    steps.push(Step::Show(View::DeadLetters(Some("shipping".to_owned()))));
    for step in problems.iter().map(|problem| Advice::of(problem).step) {
        if !steps.contains(&step) {
            steps.push(step);
        }
    }
    for step in steps {
        let (code, expected) = match &step {
            Step::Migrate => (0, "the tables are up to date".to_owned()),
            Step::Apply(Action::Pause(component)) => (0, format!("{component} is paused")),
            Step::Apply(Action::Resume(component)) => (0, format!("{component} is resumed")),
            Step::Apply(Action::RemoveConsumer(_)) => {
                (1, "Remove consumer shipping? Confirm".to_owned())
            }
            Step::Apply(Action::AcknowledgeLoss(_)) => {
                (1, "`shipping` has no loss to acknowledge".to_owned())
            }
            Step::Apply(other) => panic!("{other:?} needs a command line"),
            Step::Show(View::Overview) => (0, "no-relay".to_owned()),
            Step::Show(View::Processes) => (0, "stopped".to_owned()),
            Step::Show(View::Consumer(_)) => (0, "MAX ATTEMPTS".to_owned()),
            Step::Show(View::DeadLetters(_) | View::Message(_)) => {
                (0, "the carrier never goes there".to_owned())
            }
            Step::Show(View::Messages(MessageState::Blocked, _)) => {
                (0, format!("dead letter {letter}"))
            }
            Step::Show(View::Messages(state, _)) => (0, format!("no {state} messages")),
        };
        cli.says(&command_line("", &step), code, &expected).await;
    }
}
