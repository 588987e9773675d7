//! `outbox dead`, `outbox replays` and `outbox audit`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use outbox_tests::{TestDatabase, eventually, on_every_database};
use sea_orm::ConnectionTrait;

use super::{Cli, column};
use crate::support::shop::{Act, DEADLINE, Script, Shop, shipping};

on_every_database! {
    /// Twelve orders fail for two reasons. The operator sees both causes. A replay stops as long as the handler is broken, and
    /// handles all orders when it is resumed after the repair.
    async fn dead_letters_are_found_by_cause_and_replayed(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let cli = Cli::new(&shop.db.url);
        let repaired = Arc::new(AtomicBool::new(false));
        let broken = Arc::clone(&repaired);
        let script = Script::new(move |number, _| match number {
            _ if broken.load(Ordering::SeqCst) => Act::Ship,
            1..=10 => Act::Reject,
            _ => Act::Panic,
        });
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let mut ids = Vec::new();
        for number in 1..=12 {
            ids.push(shop.order(number).await);
        }
        shop.await_dead_letters(12).await;

        let causes = cli.json("dead causes", 0).await;
        assert_eq!(column(&causes, "count"), ["10", "2"]);
        assert_eq!(causes[0]["reason"], "rejected");
        assert_eq!(cli.json("dead list --limit 3", 0).await.len(), 3);
        cli.says("dead list --limit 11", 0, "there are more dead letters").await;

        let causes = column(&causes, "id");
        let replay = format!("dead replay --cause {}", causes[0]);
        cli.says(&replay, 1, "Replay 10 dead letters? Confirm with `--yes`").await;
        let [started, stopped, error] = &cli.json(&format!("{replay} --yes"), 1).await[..] else { panic!() };
        assert_eq!((&stopped["id"], &stopped["replayed"]), (&started["replay"], &3.into()), "{stopped}");
        assert!(error["error"].to_string().contains("failed again"), "{error}");
        shop.await_dead_letters(12).await;
        assert_eq!(shop.effects().await, Vec::<i64>::new());
        // Only two have the other cause, and they fail again, too.
        cli.says(&format!("dead replay --cause {} --yes", causes[1]), 1, "failed again").await;
        // The replay stops at the first failed attempt. The repaired handler would get the remaining attempts.
        shop.await_dead_letters(12).await;

        repaired.store(true, Ordering::SeqCst);
        let shown = cli.follow(&error["command"]).await;
        assert!(shown.code == 0 && shown.stdout.contains("failed again"), "{shown:#?}");
        cli.says(&format!("{replay} --yes"), 0, "10 of 10 replayed").await;
        shop.await_effects(1..=10).await;

        cli.says(&format!("trace {}", ids[0]), 0, "handled by consumer `shipping`").await;
        cli.says(&format!("trace {}", ids[11]), 0, "dead replay consumer:").await;
        let replays = cli.json("replays list", 0).await;
        assert_eq!(replays[0]["state"], "done", "{replays:?}");
        let show = format!("replays show {}", replays[0]["id"]);
        eventually("all results", DEADLINE, async || column(&cli.json(&show, 0).await, "outcome") == ["done"; 10]).await;

        // If the handler has failed for long, that stays the first problem until those calls are no longer recent.
        let has_recovered = async || cli.json("check", 3).await[0]["code"] == "dead-letters";
        eventually("the dead letters as the first problem", DEADLINE, has_recovered).await;
        cli.says("dead discard --consumer shipping --yes", 0, "2 dead letters discarded").await;
        assert!(shop.dead_letters().await.is_empty());
        eventually("no problems", DEADLINE, async || cli.run("check").await.code == 0).await;
        let status = cli.json("status", 0).await;
        assert!(status[0]["targets"][0]["backlog"]["relay"].is_object(), "{status:?}");
        relay.stop().await;
        consumer.stop().await;
    }

    /// A dead letter is discarded and restored under each of its ids. Then its wrong number is corrected, and it is shipped.
    async fn a_dead_letter_is_restored_edited_and_replayed(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let cli = Cli::new(&shop.db.url);
        let script = Script::new(|number, _| if number == 1 { Act::Reject } else { Act::Ship });
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let message = shop.order(1).await;
        let letter = shop.await_dead_letters(1).await.remove(0);
        for id in [letter.id.to_string(), message.to_string(), format!("shipping:{message}")] {
            cli.says(&format!("trace {id}"), 0, "became a dead letter").await;
            cli.says(&format!("dead discard {id}"), 0, "1 dead letter discarded").await;
            cli.says(&format!("show {id} --payload"), 0, r#"{"number":1,"#).await;
            assert_eq!(column(&cli.json("dead discarded", 0).await, "operator"), ["ann"]);
            cli.says(&format!("dead restore {id}"), 0, "1 message restored").await;
        }

        let edit = format!("dead edit {message} --reason typo");
        let refused = cli.run_with_input(&edit, "no JSON").await;
        assert!(refused.code == 1 && refused.stderr.contains("not JSON"), "{refused:#?}");
        assert!(!cli.run(&format!("trace {message}")).await.stdout.contains("edited"));
        let edited = cli.run_with_input(&edit, r#"{ "number": 2, "customer": null }"#).await;
        assert_eq!(edited.code, 0, "{edited:#?}");
        shop.await_effects([2]).await;
        assert!(shop.dead_letters().await.is_empty());

        let entry = cli.json("audit --limit 1", 0).await.remove(0);
        assert_eq!((&entry["action"], &entry["reason"]), (&"edit".into(), &"typo".into()), "{entry}");
        let original = cli.run(&format!("audit --original {}", entry["id"])).await;
        assert_eq!(original.stdout, r#"{"number":1,"customer":null}"#);
        let actions = column(&cli.json("audit --limit 5", 0).await, "action");
        assert_eq!(actions, ["open", "edit", "restore", "open", "discard"]);
        shop.db.connection.execute_unprepared("DELETE FROM outbox_dead_letter WHERE state = 'superseded'").await.unwrap();
        cli.says(&format!("audit --original {}", entry["id"]), 1, "has expired").await;
        relay.stop().await;
        consumer.stop().await;
    }

    /// The new tenant selects the letter, and a change by key asks for it.
    async fn the_headers_of_a_dead_letter_are_edited(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let cli = Cli::new(&shop.db.url);
        let script = Script::new(|_, _| Act::Reject);
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let message = shop.order_for(1, Some("ann")).await;
        shop.await_dead_letters(1).await;
        cli.says(&format!("dead edit {message} --header tenant"), 2, "NAME=VALUE").await;
        cli.says(&format!("dead edit {message} --header tenant=acme"), 0, "edited and replayed").await;
        cli.await_list("dead list --tenant acme", 1).await;
        cli.says("dead discard --key ann --yes", 1, "--all-tenants").await;
        cli.says("dead discard --key ann --all-tenants --dry-run", 0, "1 dead letter").await;
        cli.says(&format!("dead edit {message} --remove-header tenant --yes"), 0, "edited and replayed").await;
        eventually("the third call", DEADLINE, async || script.starts(1) == 3).await;
        shop.await_dead_letters(1).await;
        cli.says("dead discard --key ann --yes", 0, "1 dead letter discarded").await;
        relay.stop().await;
        consumer.stop().await;
    }

    /// Each way to select dead letters of the relay and of a consumer. Then the plan is what happens, after a confirmation.
    async fn a_dry_run_changes_nothing(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let cli = Cli::new(&shop.db.url).with("NATS_URL", shop.nats.nats().url());
        shop.order(1).await;
        shop.db.connection.execute_unprepared("UPDATE outbox_event SET headers = 'nonsense'").await.unwrap();
        shop.order(2).await;
        let (relay, consumer) = (shop.relay(), shop.consumer(&Script::new(|_, _| Act::Reject), shipping()));
        let letters = shop.await_dead_letters(2).await;
        relay.stop().await;
        consumer.stop().await;
        let (first, second) = (letters[0].id, letters[1].id);
        let mut lines = Vec::new();
        for command in ["dead replay", "dead discard"] {
            lines.extend([
                (format!("{command} {first}"), 0, vec![first]),
                (format!("{command} {first} {second}"), 0, vec![first, second]),
                (format!("{command} {second} consumer:999"), 1, vec![second]),
                (format!("{command} --cause {}", letters[0].cause()), 0, vec![first]),
                (format!("{command} --consumer shipping"), 0, vec![second]),
                (format!("{command} --all"), 0, vec![first, second]),
            ]);
        }
        lines.push((format!("dead erase {second}"), 0, vec![second]));
        for line in ["pause shipping", "resume --relay", "remove-consumer shipping", "take-over", "forget"] {
            lines.push((line.to_owned(), 0, vec![]));
        }
        for (line, code, planned) in lines {
            let plan = cli.json(&format!("{line} --dry-run --yes"), code).await.remove(0);
            let planned: Vec<_> = planned.iter().map(ToString::to_string).collect();
            assert_eq!(column(plan["messages"].as_array().unwrap(), "id"), planned, "{line}");
            assert_eq!(shop.count("outbox_audit_log").await, 0, "{line}");
        }
        for line in [format!("dead discard {first} {second}"), format!("dead erase {first}")] {
            assert_eq!(cli.json(&line, 1).await[0]["code"], "not-confirmed");
        }
        assert_eq!(shop.dead_letters().await, letters);

        cli.says(&format!("dead discard {first} {second} --yes"), 0, "2 dead letters discarded").await;
        cli.says(&format!("dead erase {first} --yes"), 0, "1 message erased").await;
        cli.says(&format!("dead restore {first} {second} --yes"), 1, "1 message restored, 1 not found").await;
        assert_eq!(shop.dead_letters().await[0].message_id, letters[1].message_id);
    }
}
