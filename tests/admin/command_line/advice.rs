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

/// One problem of each kind in `.ci/footprint.txt`, and one that blocks a key.
fn every_problem(letter: &str) -> Vec<Problem> {
    let (_, kinds) = include_str!("../../../.ci/footprint.txt")
        .split_once("kinds of problem\n")
        .unwrap();
    let problem = |(kind, letter): (&str, Option<&str>)| {
        let code: String = kind
            .chars()
            .flat_map(|c| {
                c.is_uppercase()
                    .then_some('-')
                    .into_iter()
                    .chain(c.to_lowercase())
            })
            .skip(1)
            .collect();
        let fields = json!({ "code": code, "severity": "error", "summary": "", "component": { "consumer": "shipping" }, "dead_letter": letter });
        serde_json::from_value(fields).unwrap()
    };
    kinds
        .lines()
        .map(|kind| (kind, None))
        .chain([("DeadLetters", Some(letter))])
        .map(problem)
        .collect()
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
    shop.order_for(1, Some("ann")).await;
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

    let problems = every_problem(&letter);
    assert!(problems.len() > 10, "{problems:?}");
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

            Step::Apply(Action::AcknowledgeLoss(_)) => {
                (1, "`shipping` has no loss to acknowledge".to_owned())
            }
            Step::Show(View::Overview) => (0, "no leader".to_owned()),
            Step::Show(View::Processes) => (0, "stopped".to_owned()),
            Step::Show(View::Consumer(_)) => (0, "MAX ATTEMPTS".to_owned()),
            Step::Show(View::DeadLetters(_) | View::Message(_)) => {
                (0, "the carrier never goes there".to_owned())
            }
            Step::Show(View::Messages(MessageState::Blocked, _)) => {
                (0, format!("dead letter {letter}"))
            }
            Step::Show(View::Messages(state, _)) => (0, format!("no {state} messages")),
            other => panic!("{other:?} needs a command line"),
        };
        cli.says(&command_line("", &step), code, &expected).await;
    }
}
