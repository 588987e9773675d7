//! A table of changes, each with the programs that have started before it.

use std::time::SystemTime;

use uuid::Uuid;

use super::{Program, ProgramConsumer, Usage, compare};
use crate::{
    broker::BrokerInfo,
    store::{
        ConsumerDescription, Installation, Process, ProcessDescription, RecordedHandler,
        ServiceRecords, TargetDescription,
    },
};

fn target(broker: &str) -> TargetDescription {
    let (kind, namespace) = broker
        .split_once('/')
        .map_or((broker, None), |(kind, namespace)| (kind, Some(namespace)));
    let mut broker = if kind == "database" {
        BrokerInfo::database()
    } else {
        BrokerInfo::new(kind)
    };
    broker.namespace = namespace.map(str::to_owned);
    TargetDescription {
        name: "default".to_owned(),
        broker,
        relay: true,
        dead_blocks_key: true,
    }
}

/// Reads a program. Its parts are `service=NAME`, `@BROKER`, `replaces=BROKER`, and consumers.
///
/// A consumer is `name:handler,handler`, followed by `<old` for `moved_from`, `!other` for `independent_of`, or `~old` for the
/// `renamed_from` of its saga. A handler is `subject`, with an optional `/type`, `#saga` and `+function`.
fn program(text: &str) -> Program {
    let mut program = Program {
        service: "shop".to_owned(),
        targets: vec![target("nats")],
        ..Program::default()
    };
    for part in text.split_whitespace() {
        let (sign, name) = part.split_at(1);
        let declared = program.consumers.last_mut();
        match (sign, part.split_once('='), declared) {
            (_, Some(("service", name)), _) => program.service = name.to_owned(),
            (_, Some((_, old)), _) => program.replaced_brokers.push(old.to_owned()),
            ("@", ..) => program.targets = vec![target(name)],
            ("<", _, Some(last)) => last.declared.moves.push((">".to_owned(), name.to_owned())),
            ("!", _, Some(last)) => drop(last.declared.independent_of.insert(name.to_owned())),
            ("~", _, Some(last)) => drop(
                last.declared
                    .renamed_sagas
                    .insert(last.handlers[0].saga.clone().unwrap(), name.to_owned()),
            ),
            _ => program.consumers.push(consumer(part)),
        }
    }
    program
}

fn consumer(text: &str) -> ProgramConsumer {
    let (name, handlers) = text.split_once(':').unwrap();
    let handler = |text: &str| {
        let (text, function) = text.split_once('+').unwrap_or((text, "handle"));
        let (text, saga) = text
            .split_once('#')
            .map_or((text, None), |(text, saga)| (text, Some(saga.to_owned())));
        let (subject, event_type) = text.split_once('/').unwrap_or((text, text));
        RecordedHandler {
            consumer: name.to_owned(),
            subject: subject.to_owned(),
            event_type: Some(event_type.to_owned()),
            function: function.to_owned(),
            saga,
            ..RecordedHandler::default()
        }
    };
    let handlers = Vec::from_iter(handlers.split(',').map(handler));
    let mut subjects = Vec::from_iter(handlers.iter().map(|handler| handler.subject.clone()));
    subjects.dedup();
    ProgramConsumer {
        name: name.to_owned(),
        subjects,
        handlers,
        ..ProgramConsumer::default()
    }
}

/// Runs a history, whose steps are separated by `|`. Returns the refusal of the last step.
///
/// A step is a program, `remove CONSUMER SUBJECT`, `unused CONSUMER`, `open SAGA`, or a `dump` into another database.
fn refusal(history: &str) -> Option<String> {
    let mut records = ServiceRecords::new();
    let mut usage = Usage::default();
    let mut installation = Installation::default();
    let mut steps = history.split('|').peekable();
    while let Some(step) = steps.next() {
        match Vec::from_iter(step.split_whitespace())[..] {
            ["dump"] => installation.id = Uuid::new_v4(),
            ["unused", name] => drop(usage.unused_consumers.insert(name.to_owned())),
            ["open", name] => drop(usage.open_sagas.insert(name.to_owned())),
            ["remove", name, subject] => {
                for entry in &mut records.get_mut("shop").unwrap().subjects.0 {
                    entry.is_removed |= entry.consumer == name && entry.subject == subject;
                }
            }
            _ => {
                let program = program(step);
                let accepted = match compare(&program, &installation, &records, &[], Some(&usage)) {
                    Err(refused) if steps.peek().is_none() => return Some(refused.to_string()),
                    accepted => accepted.unwrap(),
                };
                records.insert(program.service.clone(), accepted.record);
                // A restart needs no look-up, and changes nothing.
                let again = compare(&program, &installation, &records, &[], None).unwrap();
                assert_eq!(
                    (&again.record, again.moves),
                    (&records[&program.service], Vec::new()),
                    "{history}"
                );
            }
        }
    }
    None
}

#[test]
fn safe_changes_are_accepted() {
    for history in [
        "mails:a | mails:a,b | mails:b | search:c | ",
        "mails:a | mails:a search:a | search:a",
        "mails:a | search:a !mails | search:a",
        "search:a !mails | mails:a",
        "letters:a <mails",
        "mails:a | letters:a <mails | mails:a | letters:a",
        "mails:a | letters:a <mails | post:a <letters | mails:a",
        "mails:a | letters:a <mails | letters:a search:a",
        "mails:a | letters:a <mails | search:a !letters",
        "mails:a,b | mails:a letters:b <mails",
        "mails:a,b | remove mails b | mails:a,b",
        "mails:a,b | remove mails b | letters:b <mails",
        "mails:a,b | mails:a letters:b <mails | remove mails b | mails:a,b <letters",
        "mails:a,b search:a | mails:a search:a,b <mails",
        "mails:a | letters:a !mails | unused letters | letters:a <mails",
        "mails:a/x | mails:a/x,a/y | mails:a/x,a/y search:a/y",
        "@database | replaces=database | @database | ",
        "replaces=database",
        "@database mails:a | dump | @database mails:a",
        "mails:a+confirm | mails:a+send | mails:a+confirm",
        "mails:a+confirm | mails:a+confirm letters:a+thank",
        "mails:a+confirm | mails:a+thank letters:a+confirm !mails",
        "mails:a | service=depot mails:a !shop.mails",
        "mails:a | service=depot stock:a",
        "sales:a#order | open order | sales:a#order,b#order",
        "sales:a#order | open order | sales:a#second,b#order",
        "sales:a#order | sales:a#purchase ~order | sales:a#order",
        "sales:a#order | open order | sales:a#order billing:a#invoice",
    ] {
        assert_eq!(refusal(history), None, "{history}");
    }
}

#[test]
fn each_refusal_shows_the_line_to_write() {
    for (history, line) in [
        ("mails:a | letters:a", r#".moved_from("mails")"#),
        ("mails:a | letters:a", r#".independent_of("mails")"#),
        ("mails:a | letters:a <male", r#".moved_from("mails")"#),
        (
            "mails:a search:a | letters:a !mails",
            r#".moved_from("search")"#,
        ),
        ("mails:a,b | mails:a letters:b", r#".moved_from("mails")"#),
        ("mails:a.* | letters:a.b", r#".moved_from("mails")"#),
        ("mails:a.b | letters:a.* <mails", r#".subjects(["a.b"])"#),
        (
            "mails:a,b | remove mails b | mails:a letters:b",
            r#".moved_from("mails")"#,
        ),
        (
            "mails:a,b | letters:b <mails | remove mails b | mails:a,b",
            r#".moved_from("letters")"#,
        ),
        (
            "mails:a,b | letters:b <mails | remove mails b | post:b <mails",
            r#".moved_from("letters")"#,
        ),
        (
            "mails:a/x,a/y | mails:a/x letters:a/y",
            "can only move together",
        ),
        (
            "mails:a/x,a/y search:a/z | mails:a/x search:a/y,a/z",
            "can only move together",
        ),
        ("mails:a | mails:a letters:a <mails", "shares an inbox"),
        (
            "mails:a+confirm | mails:a+thank letters:a+confirm",
            "Keep `confirm` in `mails`",
        ),
        (
            "mails:a+send search:a+index | mails:a+index search:a+send",
            "Keep `index` in `search`",
        ),
    ] {
        assert_refused(history, line);
    }
}

fn assert_refused(history: &str, line: &str) {
    let refusal = refusal(history).unwrap_or_default();
    assert!(refusal.contains(line), "{history}: {refusal}");
}

#[test]
fn each_refusal_of_a_broker_or_a_name_shows_the_line_to_write() {
    for (history, line) in [
        (" | dump | ", "outbox prepare-copy"),
        (" | dump | service=depot", "outbox take-over --service shop"),
        (
            "mails:a | letters:a !mails | letters:a <mails",
            "Remove the declaration",
        ),
        (
            "mails:a | letters:a <mails | letters:a !mails",
            "Remove the declaration",
        ),
        (" | @database", r#".replaces_broker("nats")"#),
        ("@nats/live | ", r#".replaces_broker("nats/live")"#),
        (" | @kafka replaces=database", r#".replaces_broker("nats")"#),
        (
            "@database | replaces=database | @database replaces=database",
            "uses that broker itself",
        ),
        (" | service=depot @database", "outbox forget --service shop"),
        (
            "mails:a | service=store mails:a",
            r#".independent_of("shop.mails")"#,
        ),
        (
            "sales:a#order | sales:a#purchase",
            r#"renamed_from = "order""#,
        ),
        (
            "sales:a#order | shop:a#purchase <sales",
            r#"#[saga(name = "order")]"#,
        ),
        (
            "sales:a#order | open order | sales:a#purchase ~order",
            "still has open sagas",
        ),
        (
            "sales:a#order | sales:a#purchase ~order | open purchase | sales:a#order",
            "still has open sagas",
        ),
    ] {
        assert_refused(history, line);
    }
}

#[test]
fn the_first_record_comes_from_the_entries_of_earlier_releases() {
    let consumer = ConsumerDescription {
        name: "mails".to_owned(),
        subjects: vec!["a".to_owned()],
        ..ConsumerDescription::default()
    };
    let ended = |broker| {
        let description = ProcessDescription {
            targets: vec![target(broker)],
            consumers: vec![consumer.clone()],
            ..ProcessDescription::default()
        };
        Process {
            stopped: true,
            ..Process::new(
                Uuid::nil(),
                "shop".to_owned(),
                description,
                SystemTime::UNIX_EPOCH,
            )
        }
    };
    let processes = [ended("database"), ended("nats")];
    let is_accepted = |text| {
        compare(
            &program(text),
            &Installation::default(),
            &ServiceRecords::new(),
            &processes,
            None,
        )
        .is_ok()
    };
    assert_eq!(
        [
            "mails:a",
            "letters:a <mails",
            "letters:a",
            "@database mails:a"
        ]
        .map(is_accepted),
        [true, true, false, false]
    );
}
