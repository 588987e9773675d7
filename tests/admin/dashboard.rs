//! The dashboard over HTTP: authentication, roles, and changes.

use std::time::{Duration, Instant};

use axum::http::{HeaderMap, StatusCode, header};
use futures_util::future::join_all;
use outbox::{
    Backoff, DeadKeyPolicy, HandlerError, PublishOptions, State, TraceContext,
    admin::{Action, Component},
    dashboard::{Access, Operator, Role, dashboard, local},
    handler, handlers,
};
use outbox_tests::{Database, Log, TestDatabase, eventually, on_every_database};
use sea_orm::ConnectionTrait;

use tracing_subscriber::filter::LevelFilter;

use super::{
    client::{Client, PREFIX, TOKEN, empty_service},
    command_line::Cli,
    search::invalidate,
};
use crate::support::shop::{Act, DEADLINE, OrderPlaced, OrderShipped, Script, Shop, shipping};

#[tokio::test(flavor = "multi_thread")]
async fn only_an_inspector_opens_the_state_of_a_saga_and_only_an_admin_erases_it() {
    use crate::consume::sagas::tally::{Change, await_sum, changed, opened, publish, tallies};

    const KEY: &str = "<script>alert(1)</script> & ü";
    let (bus, _db) = empty_service().await;
    let running = bus.runtime().consumer(tallies()).start().await.unwrap();
    publish(&bus, &opened(KEY)).await;
    publish(&bus, &changed(KEY, Change::Add(7))).await;
    await_sum(&bus, KEY, 7).await;
    let signed_in = async |role| {
        let mut client = Client::new(dashboard(
            bus.admin(),
            Access::token("ann", TOKEN, role).unwrap(),
        ));
        client.sign_in(TOKEN, "/").await.location();
        client
    };
    let mut admin = signed_in(Role::Admin).await;
    let list = admin.get("/sagas").await;
    let (_, link) = list
        .has("shop.tallies.changed")
        .html
        .split_once("/saga?")
        .unwrap();
    let address = format!(
        "/saga?{}",
        link.split('"').next().unwrap().replace("&amp;", "&")
    );
    let page = admin.get(&address).await;
    assert!(
        !page
            .has("The saga is open")
            .has("started the saga")
            .html
            .contains("a secret")
    );

    let mut viewer = signed_in(Role::Viewer).await;
    let viewed = viewer.get(&address).await;
    assert!(!viewed.html.contains("Open the state") && !viewed.html.contains("Erase"));
    let (path, mut fields) = page.form("Open the state");
    fields.retain(|(name, _)| name == "name" || name == "key");
    fields.extend(viewed.form("Sign out").1);
    assert_eq!(
        viewer.submit((path, fields), &[]).await.status,
        StatusCode::FORBIDDEN
    );
    let mut inspector = signed_in(Role::Inspector).await;
    let inspected = inspector.get(&address).await;
    assert!(!inspected.html.contains("Erase"));
    inspector
        .submit(inspected.form("Open the state"), &[])
        .await
        .has("a secret");
    inspector.get("/audit-log").await.has("state read");

    let erased = admin.change(&page, "Erase", &[], "Erase saga tally").await;
    erased.has("An operator has erased its state");
    assert_eq!(
        admin.submit(page.form("Open the state"), &[]).await.status,
        StatusCode::NOT_FOUND
    );
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_binary_payload_is_shown_as_digits_and_has_no_editor() {
    /// Its bytes are printable text.
    #[derive(prost::Message, outbox::IntegrationEvent)]
    #[event(subject = "shop.notes.added", codec = outbox::codec::Prost)]
    struct Note(#[prost(string, tag = "1")] String);

    #[handler(consumer = "notes")]
    async fn reject(_: Note) -> Result<(), HandlerError> {
        Err(HandlerError::reject("never"))
    }

    let db = Database::Sqlite.fresh().await;
    let test = outbox::testing::Test::new(db.connection.clone())
        .await
        .unwrap();
    let bus = test.bus();
    let running = bus
        .runtime()
        .consumer(handlers![reject])
        .start()
        .await
        .unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &Note("123456789".to_owned()))
        .await
        .unwrap();
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    assert_eq!(test.published::<Note>().await.unwrap()[0].0, "123456789");
    let id = test.dead_letters().await.unwrap()[0].id;
    let access = Access::token("ann", TOKEN, Role::Admin).unwrap();
    let mut ann = Client::new(dashboard(bus.admin(), access));
    ann.sign_in(TOKEN, "/").await.location();
    let open = ann
        .get(&format!("/message?id={id}"))
        .await
        .form("Open and edit");
    let page = ann.submit(open, &[]).await;
    page.has("0a09313233343536373839").has("outbox dead edit");
    assert!(!page.html.contains("<textarea"));
    running.stop().await.unwrap();
}

/// The cookie is not the token, works in every instance, and ends with the sign-out or a new token.
#[tokio::test]
async fn a_session_begins_with_a_token_and_ends_with_the_sign_out() {
    for weak in [
        "short",
        &"a".repeat(40),
        &"0123456789abcdef".repeat(2),
        "abcdefghijklmnopqrstuvwxyz012345",
    ] {
        assert!(Access::token("ann", weak, Role::Admin).is_err(), "{weak}");
    }
    let (bus, _db) = empty_service().await;
    let instance = |token| {
        Client::new(dashboard(
            bus.admin(),
            Access::token("ann", token, Role::Admin).unwrap(),
        ))
    };
    let mut ann = instance(TOKEN);
    let asked = ann.get("/messages?state=blocked").await;
    assert_eq!(asked.status, StatusCode::UNAUTHORIZED);
    let answer = ann.submit(asked.form("Sign in"), &[("token", TOKEN)]).await;
    assert_eq!(answer.location(), "/admin/outbox/messages?state=blocked");
    let cookie = answer.headers[header::SET_COOKIE].to_str().unwrap();
    for attribute in [
        "HttpOnly",
        "SameSite=Lax",
        "Secure",
        "Path=/admin/outbox;",
        "Max-Age=28800",
    ] {
        assert!(
            cookie.contains(attribute) && !cookie.contains(TOKEN),
            "{cookie}"
        );
    }
    for page in ["", "/"] {
        ann.get(page)
            .await
            .has("Signed in as ann")
            .has("href=\"/admin/outbox/style.css\"");
    }
    let mut again = instance(TOKEN);
    for outside in [
        "//evil.test",
        "https://evil.test",
        "/../other",
        "/\\evil.test",
    ] {
        assert_eq!(again.sign_in(TOKEN, outside).await.location(), PREFIX);
    }
    assert_ne!(again.cookie, ann.cookie);
    let mut plain = Client {
        origin: "http://ops.test",
        ..instance(TOKEN)
    };
    plain
        .sign_in(TOKEN, "/")
        .await
        .has("Signing in needs HTTPS");
    assert_eq!(plain.cookie, "");

    let with_cookie = |client: Client, cookie: &str| Client {
        cookie: cookie.to_owned(),
        ..client
    };
    with_cookie(instance(TOKEN), &ann.cookie)
        .get("/")
        .await
        .has("Signed in as ann");
    let new_token = instance("5be07d913ac48f26e1b7306c9d4a82f5");
    with_cookie(new_token, &ann.cookie)
        .get("/")
        .await
        .has("Your session has ended");
    let expires = ann.cookie.split('.').nth(1).unwrap();
    let prolonged = ann.cookie.replace(expires, &format!("{expires}0"));
    with_cookie(ann.clone(), &prolonged)
        .get("/")
        .await
        .has("Your session has ended");
    let mut copy = ann.clone();
    let mut other_process = with_cookie(instance(TOKEN), &ann.cookie);
    let form = other_process.get("/").await.form("Sign out");
    let sign_out = ann.get("/").await.form("Sign out");
    ann.submit(sign_out, &[]).await.location();
    assert_eq!(ann.cookie, "outbox-session=");
    let mut restarted = with_cookie(instance(TOKEN), &copy.cookie);
    let change = (format!("{PREFIX}/plan"), form.1);
    let refused = other_process.clone().submit(change, &[]).await;
    refused.has("Your session has ended");
    for client in [&mut copy, &mut other_process, &mut restarted] {
        client.get("/").await.has("Your session has ended");
    }
    again.get("/").await.has("Signed in as ann");
}

/// Guesses by form and by cookie share one limit. The operator passes a queue of them.
#[tokio::test]
async fn guesses_are_slow_and_logged_and_lock_nobody_out() {
    const GUESSES: u32 = 10;
    let (bus, _db) = empty_service().await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::INFO);
    let mut ann = Client::new(dashboard(
        bus.admin(),
        Access::token("ann", TOKEN, Role::Admin).unwrap(),
    ));
    let stranger = Client {
        address: [10, 6, 6, 6],
        ..ann.clone()
    };
    let guesses = (0..GUESSES).map(|guess| {
        let mut stranger = stranger.clone();
        async move {
            stranger.cookie = format!("outbox-session={}.99999999999.guess", uuid::Uuid::new_v4());
            let answer = match guess % 2 {
                0 => stranger.sign_in("guess", "/").await,
                _ => stranger.get("/").await,
            };
            assert_eq!(answer.status, StatusCode::UNAUTHORIZED);
        }
    });
    let began = Instant::now();
    let (_, answer) = tokio::join!(biased; join_all(guesses), ann.sign_in(TOKEN, "/"));
    assert!(began.elapsed() >= Duration::from_millis(200) * (GUESSES - 1));
    assert_eq!(answer.location(), PREFIX);
    let lines = log.lines();
    for secret in ["wrong token", "wrong session cookie"] {
        let logged = lines
            .iter()
            .filter(|line| line.contains(secret) && line.contains("10.6.6.6"));
        assert_eq!(logged.count(), 5, "{lines:#?}");
    }
    let index = lines.iter().position(|line| line.contains("signed in"));
    assert!(index.is_some_and(|index| index < 4), "{lines:#?}");
    assert!(
        !lines.concat().contains("guess") && !lines.concat().contains(TOKEN),
        "{lines:#?}"
    );
}

/// Other servers on the loopback interface do not get the cookie, because they do not know its path.
#[tokio::test]
async fn one_link_opens_the_dashboard_once() {
    let (bus, _db) = empty_service().await;
    let (pages, link) = local(bus.admin(), "ann");
    let (mut first, mut second) = (Client::of(pages.clone()), Client::of(pages));
    let (home, _) = link.split_once("/sign-in").unwrap();
    assert_eq!(second.follow("/").await.status, StatusCode::NOT_FOUND);
    assert_eq!(
        second.follow(&format!("{home}/sign-in?code=")).await.status,
        StatusCode::UNAUTHORIZED
    );
    let answer = first.follow(&link).await;
    let cookie = answer.headers[header::SET_COOKIE].to_str().unwrap();
    assert!(
        home.len() > 32 && cookie.contains(&format!("Path={home};")),
        "{cookie}"
    );
    first
        .follow(answer.location())
        .await
        .has("Signed in as ann");
    second.follow(&link).await.has("A sign-in link works once");
}

/// Nobody enters without a token, changes anything from another page, or does more than the role allows. Text from
/// messages and operators is shown, and not obeyed.
#[tokio::test(flavor = "multi_thread")]
async fn strangers_and_hostile_messages_do_no_harm() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::new(|_, _| Act::Reject), shipping()),
    );
    let hostile = "</pre><script>alert(1)</script>\u{202e}";
    let message = format!("/message?id={}", shop.order_for(1, Some(hostile)).await);
    shop.await_dead_letters(1).await;
    let pause = Action::Pause(Component::Consumer("shipping".to_owned()));
    admin.run(pause, hostile, hostile).await.unwrap();

    let mut ann = Client::signed_in(&shop).await;
    let mut stranger = Client {
        cookie: String::new(),
        ..ann.clone()
    };
    let pages = [
        "/",
        "/dead-letters",
        "/dead-letter-list",
        "/discarded",
        "/messages?state=retrying",
        "/messages?state=waiting",
        "/consumers",
        "/consumer?name=shipping",
        "/processes",
        "/audit-log",
        &message,
    ];
    for page in pages {
        let refused = stranger.get(page).await;
        assert_eq!(refused.status, StatusCode::UNAUTHORIZED, "{page}");
        assert!(!refused.html.contains("shop"), "{}", refused.html);
        assert_eq!(ann.get(page).await.status, StatusCode::OK, "{page}");
    }
    ann.get("/audit-log")
        .await
        .has("&lt;script&gt;alert(1)&lt;/script&gt;\\u202e");
    let page = ann.get(&message).await;
    let (open, plan) = (page.form("Open"), page.form("Discard"));
    ann.submit(open.clone(), &[])
        .await
        .has("&lt;script&gt;alert(1)");
    let apply = ann
        .submit(plan.clone(), &[])
        .await
        .form("Discard 1 dead letter");

    let mut other_session = stranger.clone();
    other_session.sign_in(TOKEN, "/").await;
    let other_site = Client {
        origin: "https://ops.test:8443",
        ..ann.clone()
    };
    // The application's own sign-in knows bob, and tokens work beside it.
    let bob = |headers: &HeaderMap| {
        let operator = Operator::new("bob".to_owned(), Role::Viewer);
        (headers[header::COOKIE] == "user=bob").then_some(operator)
    };
    let access = Access::from_fn(bob)
        .and_token("eve", TOKEN, Role::Inspector)
        .unwrap();
    let mut eve = Client::new(dashboard(admin.clone(), access));
    let mut bob = Client {
        cookie: "user=bob".to_owned(),
        ..eve.clone()
    };
    assert!(
        !bob.get(&message)
            .await
            .has("Signed in as bob")
            .html
            .contains("method=\"post\"")
    );
    for form in [open, plan, apply.clone()] {
        assert_eq!(
            stranger.submit(form.clone(), &[]).await.status,
            StatusCode::UNAUTHORIZED
        );
        for mut client in [other_session.clone(), other_site.clone(), bob.clone()] {
            assert_eq!(
                client.submit(form.clone(), &[]).await.status,
                StatusCode::FORBIDDEN
            );
        }
    }
    eve.sign_in(TOKEN, "/").await;
    let (_, fields) = eve.get(&message).await.form("Open");
    eve.submit(apply, &[("csrf_token", &fields[0].1)])
        .await
        .has("This needs the role Admin");
    assert_eq!(shop.dead_letters().await.len(), 1, "still there");
    let entries = admin.audit_log(None, 10).await.unwrap();
    assert_eq!(
        entries.len(),
        2,
        "only the pause and the opened payload: {entries:?}"
    );

    // This dashboard lacks the service's broker.
    let mut blind = Client::new(dashboard(
        shop.bus.admin(),
        Access::token("ann", TOKEN, Role::Admin).unwrap(),
    ));
    blind.sign_in(TOKEN, "/").await;
    blind.get("/").await.has("is unknown").has("NATS");
    blind.get("/dead-letters").await.has("1 cause");
    relay.stop().await;
    consumer.stop().await;
}

#[handler(consumer = "billing", backoff = Backoff::fixed(Duration::from_secs(3600)))]
async fn bill(order: OrderPlaced, script: State<Script>) -> Result<(), HandlerError> {
    match script.start(order.number) {
        Act::Fail => Err(HandlerError::retry("the bank is closed")),
        _ => Ok(()),
    }
}

on_every_database! {
    /// Dead letters that come after the question stay. If some of the question's are gone, the dashboard asks again.
    async fn a_confirmed_question_changes_only_the_messages_that_it_showed(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|number, _| if number < 100 { Act::Reject } else { Act::Ship });
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let mut ann = Client::signed_in(&shop).await;
        for number in 1..=2 {
            shop.order(number).await;
        }
        let causes = ann.sees("/dead-letters", "2 dead letters, 1 cause").await;
        let two = ann.submit(causes.form("Discard"), &[]).await.form("Discard 2 dead letters");
        shop.order(3).await;
        let letters = shop.await_dead_letters(3).await;
        let three = ann.submit(causes.form("Discard"), &[]).await.form("Discard 3 dead letters");
        let applied = ann.submit(two, &[]).await;
        ann.follow(applied.location()).await.has("2 dead letters discarded").has("1 dead letter, 1 cause");
        ann.submit(three, &[]).await.has("Nothing was changed").has("Discard 1 dead letter?");
        assert_eq!(shop.dead_letters().await, letters[2..]);

        let [first, second, third] = [0, 1, 2].map(|index| letters[index].id.to_string());
        let discarded = ann.get("/discarded").await;
        ann.submit(discarded.form("Erase"), &[]).await.has("no message is selected");
        ann.change(&discarded, "Erase", &[("id", &first)], "Erase 1 message").await.has("1 message erased");
        ann.change(&discarded, "Restore", &[("id", &second)], "Restore 1 message").await.has("No discarded message");
        shop.await_dead_letters(2).await;

        let open = ann.get(&format!("/message?id={third}")).await.has("is dead in shipping").form("Open and edit");
        let editor = ann.submit(open, &[]).await;
        ann.submit(editor.form("Edit and replay"), &[("payload", "x")]).await.has("the new payload is not JSON");
        let payload = [("payload", r#"{"number":100,"customer":null}"#)];
        ann.change(&editor, "Edit and replay", &payload, "Edit and replay 1").await.has("1 dead letter edited and replayed");
        shop.await_effects([100]).await;
        let original = ann.get("/audit-log").await.has("a test").form("Open the original");
        ann.submit(original, &[]).await.has("&quot;number&quot;:3");
        relay.stop().await;
        consumer.stop().await;
    }
}

/// Retrying and scheduled messages are listed with their reasons, and the ticked ones are changed.
#[tokio::test(flavor = "multi_thread")]
async fn messages_are_shown_and_changed_before_they_die() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|number, before| {
        if number < 3 && before == 0 {
            Act::Fail
        } else {
            Act::Ship
        }
    });
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, handlers![bill]));
    let mut ann = Client::signed_in(&shop).await;
    let ids = [shop.order(1).await, shop.order(2).await].map(|id| format!("billing:{id}"));
    let tx = shop.bus.begin().await.unwrap();
    let delayed = PublishOptions::new().delay(Duration::from_secs(7230));
    let delayed = delayed.name("grace-7");
    let scheduled = shop
        .bus
        .publish_with(
            &tx,
            &OrderPlaced {
                number: 3,
                customer: None,
            },
            delayed,
        )
        .await
        .unwrap();
    tx.commit().await.unwrap();

    let retrying = eventually("two delayed retries", DEADLINE, async || {
        let page = ann.clone().get("/messages?state=retrying").await;
        if page.html.matches("Next attempt").count() == 2 {
            Ok(page)
        } else {
            Err(page.html)
        }
    })
    .await;
    retrying
        .has("2 retrying messages")
        .has("the bank is closed");
    assert!(
        !ann.get("/")
            .await
            .has("retries 2 messages")
            .html
            .contains("All is well")
    );
    ann.get("/consumer?name=billing")
        .await
        .has("billing retries 2 messages")
        .has("the bank is closed")
        .has("bill</code>");
    ann.change(
        &retrying,
        "Retry now",
        &[("id", &ids[0])],
        "Retry 1 message",
    )
    .await;
    ann.sees(&format!("/message?id={}", ids[0]), "is handled in billing")
        .await;
    ann.change(
        &retrying,
        "Dead-letter now",
        &[("id", &ids[1])],
        "Dead-letter 1 message",
    )
    .await;
    ann.sees(&format!("/message?id={}", ids[1]), "is dead in billing")
        .await;

    ann.get("/messages?state=scheduled")
        .await
        .has("1 scheduled message")
        .has("grace-7")
        .has("in 2 h");
    let page = format!("/message?id={scheduled}");
    let waiting = ann.get(&page).await;
    ann.change(
        waiting.has("is scheduled in the outbox"),
        "Publish now",
        &[],
        "Publish 1 scheduled event now",
    )
    .await;
    ann.sees(&page, "is handled in billing").await;

    consumer.stop().await;
    let page = ann.sees("/consumer?name=billing", "Remove billing").await;
    ann.change(&page, "Remove billing", &[], "Remove consumer billing")
        .await
        .has("Consumer billing is removed")
        .has("0 consumers");
    relay.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_and_blocked_messages_are_listed() {
    // On SQLite, a handler that hangs has the write lock, and no heartbeat can report it.
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let script = Script::new(|number, _| if number == 1 { Act::Reject } else { Act::Hang });
    let ordered = shipping().ordered().on_dead_event(DeadKeyPolicy::Block);
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, ordered));
    let ann = Client::signed_in(&shop).await;
    shop.order_for(1, Some("ann")).await;
    let blocked = shop.order_for(2, Some("ann")).await;
    let letter = shop.await_dead_letters(1).await[0].id.to_string();
    ann.sees("/messages?state=blocked", "1 blocked message")
        .await
        .has(&blocked.to_string())
        .has(&letter)
        .has("until you replay, discard or release it");
    // The queue also has the dead message.
    ann.sees(
        "/messages?state=waiting&consumer=shipping",
        "No waiting messages",
    )
    .await;
    ann.sees(
        "/consumer?name=shipping",
        "The inbox has no message that it has handled",
    )
    .await;
    let running = shop.order_for(3, Some("bob")).await;
    ann.sees("/messages?state=running", "1 running message")
        .await
        .has(&running.to_string());
    relay.stop().await;
    consumer.abort().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_message_links_to_its_effect_and_back() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    );
    let ann = Client::signed_in(&shop).await;
    let order = shop.order(1).await;
    let page = ann
        .sees(
            &format!("/message?id={order}"),
            "The events that it has caused",
        )
        .await;
    let (_, effects) = page
        .html
        .split_once("The events that it has caused")
        .unwrap();
    let (_, link) = effects.split_once("/message?id=").unwrap();
    let shipped = link.split('"').next().unwrap();
    ann.sees(&format!("/message?id={shipped}"), "Its causes")
        .await
        .has(&order.to_string());
    ann.sees("/consumer?name=shipping", "It last handled a message")
        .await;
    relay.stop().await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_without_an_inbox_does_not_look_idle() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let relay = shop.relay();
    let consumer = shop.consumer(
        &Script::always_ship(),
        handlers![invalidate].without_inbox(),
    );
    let ann = Client::signed_in(&shop).await;
    shop.order(1).await;

    let page = ann
        .sees("/consumer?name=cache", "It last received a message")
        .await;
    page.has("It has no inbox").has("<figcaption>Backlog");
    assert!(!page.html.contains("<figcaption>Handled"), "{}", page.html);
    ann.sees("/consumers", ">not counted</td>").await;
    relay.stop().await;
    consumer.stop().await;
}

#[handler(consumer = "cache")]
async fn invalidate_shipment(_: OrderShipped) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_stopped_consumer_is_said_to_have_no_process() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::always_ship();
    let ann = Client::signed_in(&shop).await;
    let newer = shop.consumer(&script, handlers![invalidate, invalidate_shipment]);
    ann.sees("/consumers", " works</td>").await;
    newer.stop().await;
    ann.sees("/consumers", " has no process</td>").await;

    let older = shop.consumer(&script, handlers![invalidate]);
    ann.sees("/consumers", " lacks a handler</td>").await;

    // The process keeps running, and the database has refused its heartbeats for a minute.
    let refuse = "UPDATE outbox_process SET heartbeat_at = heartbeat_at - 60000000; \
        CREATE TRIGGER refuse BEFORE UPDATE ON outbox_process BEGIN SELECT RAISE(ABORT, 'read-only'); END";
    let tx = shop.bus.begin().await.unwrap();
    tx.execute_unprepared(refuse).await.unwrap();
    tx.commit().await.unwrap();
    ann.sees("/consumers", " sends no heartbeat</td>").await;
    older.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_is_stopped_and_continued() {
    const LETTERS: i64 = 20;
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|_, before| if before == 0 { Act::Reject } else { Act::Ship });
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
    let mut ann = Client::signed_in(&shop).await;
    for number in 0..LETTERS {
        shop.order(number).await;
    }
    let causes = ann.sees("/dead-letters", "20 dead letters, 1 cause").await;
    let start = ann
        .submit(causes.form("Replay"), &[])
        .await
        .form("Replay 20");
    let pace = [("canary", "0"), ("per_second", "1")];
    ann.submit(start, &pace).await.location();

    let page = ann.sees("/replay?id=1", "Stop the replay").await;
    let stopped = ann.change(&page, "Stop the replay", &[], "Stop").await;
    stopped.has("Stopped: ");
    assert!(!shop.dead_letters().await.is_empty());
    let overview = ann.get("/").await;
    let rest = ann
        .submit(overview.has("It has left").form("Resume the replay"), &[])
        .await;
    let rest = rest.has("dead letters of replay 1").form("Replay");
    ann.submit(rest, &[("per_second", "100")]).await.location();
    shop.await_effects(0..LETTERS).await;
    ann.sees("/", "All is well").await.lacks("Stopped");
    relay.stop().await;
    consumer.stop().await;
}

/// One failure with a short delay is not a problem yet.
#[tokio::test(flavor = "multi_thread")]
async fn the_overview_is_not_calm_while_a_message_retries() {
    #[handler(consumer = "billing", backoff = Backoff::fixed(Duration::from_secs(40)))]
    async fn fail(_: OrderPlaced) -> Result<(), HandlerError> {
        Err(HandlerError::retry("the bank is closed"))
    }

    outbox_tests::set_periods(|periods| periods.late = Duration::from_hours(1));
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), handlers![fail]),
    );
    shop.order(1).await;
    let ann = Client::signed_in(&shop).await;
    ann.sees("/", "Nothing is dead, stuck or late yet")
        .await
        .has("1 retrying message");
    relay.stop().await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_dead_message_shows_its_trace() {
    const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|_, _| Act::Reject);
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
    let trace = TraceContext::new(Some(format!("00-{TRACE_ID}-00f067aa0ba902b7-01")), None);
    let (order, options) = (
        OrderPlaced {
            number: 1,
            customer: None,
        },
        PublishOptions::new().trace(trace),
    );
    let tx = shop.bus.begin().await.unwrap();
    let id = shop.bus.publish_with(&tx, &order, options).await.unwrap();
    tx.commit().await.unwrap();
    let ann = Client::signed_in(&shop).await;
    let page = ann
        .sees(&format!("/message?id={id}"), "is dead in shipping")
        .await;
    page.has(TRACE_ID);
    relay.stop().await;
    consumer.stop().await;
}

/// Customer 7 has a handled order and three waiting ones. Customer 17 has a waiting one.
#[tokio::test(flavor = "multi_thread")]
async fn the_orders_of_a_customer_are_counted_opened_and_cancelled() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::always_ship();
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
    let handled = shop.order_for(1, Some("7")).await;
    shop.await_effects([1]).await;
    consumer.stop().await;
    for number in 2..=4 {
        shop.order_for(number, Some("7")).await;
    }
    let other = shop.order_for(5, Some("17")).await;
    shop.await_empty("outbox_event").await;

    let mut ann = Client::signed_in(&shop).await;
    let page = ann.get("/consumer?name=shipping").await;
    page.has("Handlers in the last hour")
        .has(r#"<td class="number">1</td><td class="number">0</td>"#);
    let page = ann.get(&format!("/message?id={handled}")).await;
    ann.submit(page.form("Open"), &[])
        .await
        .has("&quot;number&quot;:1");
    ann.get("/audit-log").await.has("payload read");

    let waiting = "/message?id=7&amp;subject=shop.orders.placed&amp;state=waiting";
    ann.get("/message?id=7")
        .await
        .has("4 in all")
        .has(&format!("{waiting}\">3</a>"));
    let page = ann.get(&waiting.replace("&amp;", "&")).await;
    assert!(
        !page
            .has("3 waiting messages")
            .html
            .contains(&handled.to_string())
    );
    let done = ann
        .change(&page, "Cancel all waiting", &[], "Cancel 3 messages")
        .await;
    done.has("3 messages cancelled");
    ann.get("/messages?state=waiting&key=7")
        .await
        .has("No waiting messages");

    let cli = Cli::new(&shop.db.url);
    cli.says(
        "trace --key 7 --state handled",
        0,
        "shop.orders.placed  cancelled  3",
    )
    .await;
    cli.says(&format!("show {other} --payload"), 0, r#""customer":"17""#)
        .await;
    cli.says("consumers shipping", 0, "CALLS IN 1 H").await;
    cli.says(
        "cancel --key 17 --state retrying --dry-run",
        0,
        "Cancel 0 messages",
    )
    .await;
    cli.says(
        "cancel --subject shop.> --key 17 --dry-run",
        0,
        "Cancel 1 message",
    )
    .await;
    cli.says("cancel --subject shop..placed", 1, "is no subject")
        .await;

    let consumer = shop.consumer(&script, shipping());
    shop.await_settled("shipping").await;
    shop.await_effects([1, 5]).await;
    consumer.stop().await;
    relay.stop().await;
}
