//! The dashboard in a real browser.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use std::time::Duration;

use axum::Router;
use outbox::{
    PublishOptions, Schedule,
    admin::MessageState,
    dashboard::{Access, Role, dashboard},
};
use outbox_tests::{Browser, Database, Nginx, eventually, keys};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    admin::{client::TOKEN, confirmations::order_with},
    support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping},
};

async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn pages(shop: &Shop, public_url: Option<&str>) -> Router {
    let mut access = Access::token("ann", TOKEN, Role::Admin).unwrap();
    if let Some(url) = public_url {
        access = access.public_url(url).unwrap();
    }
    dashboard(shop.bus.admin().broker(shop.broker.clone()), access)
}

/// Serves until the guard is dropped.
fn serve(listener: TcpListener, app: Router) -> DropGuard {
    let stop = CancellationToken::new();
    let serving = axum::serve(listener, app).with_graceful_shutdown(stop.clone().cancelled_owned());
    tokio::spawn(serving.into_future());
    stop.drop_guard()
}

async fn sign_in(browser: &Browser, address: &str) {
    browser.open(address).await;
    eventually("the focus on the field", DEADLINE, async || {
        browser.run("return document.activeElement.name", &[]).await == "token"
    })
    .await;
    browser.type_keys(&format!("{TOKEN}{}", keys::ENTER)).await;
    browser.sees("Signed in as ann").await;
}

async fn title(browser: &Browser) -> String {
    let title = browser.run("return document.title", &[]).await;
    title.as_str().unwrap().to_owned()
}

/// A deploy breaks the handler. The open page says so, and the operator stops the harm and repairs it. All of this passes
/// nginx, which ends TLS, strips the prefix, and does not pass on the host.
#[tokio::test(flavor = "multi_thread")]
async fn a_broken_deploy_is_repaired_in_a_browser_behind_nginx() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let repaired = Arc::new(AtomicBool::new(false));
    let works = Arc::clone(&repaired);
    let script = Script::new(move |_, _| {
        if works.load(Ordering::SeqCst) {
            Act::Ship
        } else {
            Act::Reject
        }
    });
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
    let (listener, port) = listen().await;
    let nginx = Nginx::start(&format!(
        "location /ops/ {{ proxy_pass http://127.0.0.1:{port}/; }} location /kept {{ proxy_pass http://127.0.0.1:{port}; }}"
    ))
    .await;
    let home = format!("{}/ops/", nginx.origin());
    let serving = serve(
        listener,
        pages(&shop, Some(&home)).nest_service("/kept", pages(&shop, None)),
    );
    let browser = Browser::start().await;
    browser.open(&format!("http://ops.test:{port}/kept")).await;
    browser.sees("Signing in needs HTTPS").await;
    sign_in(&browser, &format!("{}/kept/processes", nginx.origin())).await;
    browser.sees("Each process sends a heartbeat").await;
    browser.click("Sign out").await;
    browser.sees("Token").await;

    sign_in(&browser, &home).await;
    browser.sees("All is well").await;
    for number in 1..=30 {
        shop.order(number).await;
    }
    // The page is not loaded again.
    browser.sees("30 messages could not be handled").await;
    assert!(
        title(&browser)
            .await
            .contains("30 messages could not be handled")
    );
    browser.sees("times in a row").await;
    browser.click("Pause shipping").await;
    browser.click("Pause consumer shipping").await;
    browser.sees("shipping is paused by ann").await;
    repaired.store(true, Ordering::SeqCst);
    browser.click("Resume shipping").await;
    browser.click("Resume consumer shipping").await;
    browser.click("See the causes").await;
    browser.click("Replay…").await;
    browser
        .run("document.querySelector('[name=canary]').value = 1", &[])
        .await;
    browser.click("Replay 30 dead letters").await;
    browser.sees("30 of 30 replayed. Done.").await;
    shop.await_effects(1..=30).await;
    browser.click("Overview").await;
    browser.sees("All is well").await;

    drop(serving);
    browser.sees("This page is out of date").await;
    assert_eq!(title(&browser).await, "Out of date · shop · outbox");
    relay.stop().await;
    consumer.stop().await;
}

/// Without a mouse, at the width of a phone. An update of the page keeps the focus and the tick.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_discarded_by_keyboard() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::new(|_, _| Act::Reject), shipping()),
    );
    shop.order_for(1, Some(&"long".repeat(40))).await;
    shop.await_dead_letters(1).await;
    let (listener, port) = listen().await;
    let _serving = serve(listener, pages(&shop, None));
    let browser = Browser::start().await;
    browser.show_as(390, 844, false).await;
    sign_in(
        &browser,
        &format!("http://127.0.0.1:{port}/dead-letter-list"),
    )
    .await;
    browser.tab_to("Discard…").await;
    browser.type_keys(&format!("{} ", keys::TAB)).await;
    let second = shop.order(2).await;
    browser.sees("consumer:2").await;
    browser.tab_to("Discard…").await;
    browser.type_keys(&keys::ENTER.to_string()).await;
    browser.sees("Discard 1 dead letter?").await;
    browser.tab_to("Discard 1 dead letter").await;
    browser.type_keys(&keys::ENTER.to_string()).await;
    browser.sees("1 dead letter discarded").await;
    let left = shop.await_dead_letters(1).await;
    assert_eq!(left[0].message_id, Some(second));
    relay.stop().await;
    consumer.stop().await;
}

/// Opens `page` of the shop's dashboard in a new browser. Returns the dashboard's address, too.
async fn open(shop: &Shop, page: &str) -> (Browser, String, DropGuard) {
    let (listener, port) = listen().await;
    let serving = serve(listener, pages(shop, None));
    let browser = Browser::start().await;
    let home = format!("http://127.0.0.1:{port}");
    sign_in(&browser, &format!("{home}{page}")).await;
    (browser, home, serving)
}

/// The consumer handles some of the ticked orders while the operator reads the question.
#[tokio::test(flavor = "multi_thread")]
async fn the_remaining_jobs_of_a_tenant_are_cancelled_while_its_consumer_works() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let script = Script::new(|_, _| Act::Take(Duration::from_secs(1)));
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&script, shipping().concurrency(1)),
    );
    let (browser, home, _serving) = open(&shop, "/").await;
    for number in 1..=90 {
        order_with(
            &shop,
            number,
            "ann",
            PublishOptions::new().header("tenant", "big"),
        )
        .await;
    }
    let other = order_with(
        &shop,
        91,
        "ann",
        PublishOptions::new().header("tenant", "small"),
    )
    .await;
    shop.await_empty("outbox_event").await;

    browser
        .open(&format!("{home}/messages?state=waiting&tenant=big"))
        .await;
    browser.sees("Cancel all…").await;
    browser
        .run(
            "window.morph = () => {}; document.querySelector('.select-all').click()",
            &[],
        )
        .await;
    browser.click("Cancel…").await;
    browser.sees("By state and tenant").await;
    let before = shop.effects().await.len();
    eventually("two further orders", DEADLINE, async || {
        shop.effects().await.len() >= before + 2
    })
    .await;
    browser.click("Cancel ").await;
    browser.sees("messages cancelled").await;

    browser.open(&format!("{home}/message?id={other}")).await;
    browser.sees("is handled in shipping").await;
    let cancelled = shop.count("outbox_inbox WHERE discarded <> 0").await as usize;
    assert!(
        cancelled > 0 && cancelled + shop.effects().await.len() == 91,
        "{cancelled}"
    );
    relay.stop().await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_double_click_runs_a_schedule_once_and_a_restored_timer_keeps_its_time() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let order = OrderPlaced {
        number: 1,
        customer: None,
    };
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let relay = runtime
        .schedule(Schedule::cron("yearly", "0 0 1 1 *"), order)
        .start()
        .await
        .unwrap();
    let (browser, home, _serving) = open(&shop, "/messages?state=scheduled").await;
    browser.click("Run now").await;

    // The browser drops the first answer of a double click, and shows the second.
    let first_click = "const form = document.querySelector('#confirm').form; \
        const request = new XMLHttpRequest(); request.open('POST', form.getAttribute('action'), false); \
        request.send(new URLSearchParams(new FormData(form)))";
    browser.run(first_click, &[]).await;
    browser.click("Run schedule yearly now").await;
    browser.sees("Schedule yearly runs now").await;
    assert_eq!(shop.bus.admin().audit_log(None, 10).await.unwrap().len(), 1);
    shop.await_published([1]).await;

    let next_month = PublishOptions::new()
        .delay(Duration::from_hours(30 * 24 + 1))
        .name("renew");
    let timer = order_with(&shop, 2, "ann", next_month).await;
    browser.open(&format!("{home}/message?id={timer}")).await;
    for button in [
        "Cancel…",
        "Cancel 1 scheduled event",
        "Restore…",
        "Restore 1 message",
    ] {
        browser.click(button).await;
    }
    browser.sees("is scheduled in the outbox").await;
    browser.sees("in 30 days").await;
    assert_eq!(
        shop.bus.status(timer).await.unwrap().of("shipping").state,
        MessageState::Scheduled
    );
    relay.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typo_in_an_edit_is_corrected_in_the_same_text() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|number, _| if number == 1 { Act::Reject } else { Act::Ship });
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
    let id = shop.order(1).await;
    shop.await_dead_letters(1).await;
    let (browser, _, _serving) = open(&shop, &format!("/message?id={id}")).await;

    let set_text = "document.querySelector('textarea').value = arguments[0]";
    let typed = "{\n  \"number\": 2,\n  \"customer\": \"</textarea>\"\n";
    browser.click("Open and edit").await;
    browser.run(set_text, &[typed]).await;
    browser.click("Edit and replay").await;
    browser.sees("the new payload is not JSON").await;
    assert_eq!(
        browser
            .run("return document.querySelector('textarea').value", &[])
            .await,
        typed
    );

    browser.run(set_text, &[&format!("{typed}}}")]).await;
    browser.click("Edit and replay").await;
    browser.click("Edit and replay 1").await;
    shop.await_effects([2]).await;
    relay.stop().await;
    consumer.stop().await;
}

/// Each list has a message with the longest key. The audit log has a long name and a long reason.
#[tokio::test(flavor = "multi_thread")]
async fn each_page_fits_a_phone_and_a_laptop_and_shows_long_keys() {
    use outbox::admin::{Action, MessageRef};
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::new(|_, _| Act::Reject), shipping().ordered()),
    );
    let key = "long".repeat(60);
    let of_tenant = || PublishOptions::new().header("tenant", "tenant".repeat(10));
    let dead = order_with(&shop, 1, &key, of_tenant()).await;
    order_with(&shop, 2, &key, of_tenant()).await;
    shop.await_dead_letters(1).await;
    let timer = |name: &str| {
        of_tenant()
            .delay(Duration::from_hours(1))
            .name(name.repeat(40))
    };
    order_with(&shop, 3, &key, timer("kept")).await;
    let cancelled = MessageRef::from(order_with(&shop, 4, &key, timer("gone")).await);
    let admin = shop.bus.admin().broker(shop.broker.clone());
    admin
        .run(
            Action::Cancel(cancelled.into()),
            &"operator".repeat(8),
            &key,
        )
        .await
        .unwrap();

    let (browser, home, _serving) = open(&shop, "/").await;
    let lists = [
        "dead-letter-list",
        "discarded",
        "messages?state=blocked",
        "messages?state=scheduled",
    ];
    let others = [
        "",
        "dead-letters",
        "consumers",
        "consumer?name=shipping",
        "processes",
        "audit-log",
        "sagas",
        &format!("message?id={dead}"),
        &format!("message?id={key}"),
    ]
    .map(str::to_owned);
    let overflow =
        "const page = document.documentElement; return page.scrollWidth - page.clientWidth";
    for (width, is_dark) in [(390, true), (1280, false)] {
        browser.show_as(width, 844, is_dark).await;
        for page in others.iter().map(String::as_str).chain(lists) {
            browser.open(&format!("{home}/{page}")).await;
            if lists.contains(&page) {
                browser.sees("longlong").await;
            }
            assert_eq!(
                browser.run(overflow, &[]).await,
                0,
                "{page} is wider than {width}"
            );
        }
        browser.click("Cancel all…").await;
        assert_eq!(
            browser.run(overflow, &[]).await,
            0,
            "the question is wider than {width}"
        );
    }
    relay.stop().await;
    consumer.stop().await;
}

/// The proxy ends TLS, so the dashboard sees only plain HTTP.
#[tokio::test(flavor = "multi_thread")]
async fn each_operator_signs_in_with_their_own_role_over_https_behind_a_proxy() {
    const VIEWER: &str = "5be07d913ac48f26e1b7306c9d4a82f5";
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (listener, port) = listen().await;
    let nginx = Nginx::start(&format!(
        "location /ops/ {{ proxy_pass http://127.0.0.1:{port}/; }}"
    ))
    .await;
    let home = format!("{}/ops/", nginx.origin());
    let access = Access::token("ann", TOKEN, Role::Admin)
        .and_then(|access| access.and_token("bob", VIEWER, Role::Viewer));
    let _serving = serve(
        listener,
        dashboard(shop.bus.admin(), access.unwrap().public_url(&home).unwrap()),
    );

    let browser = Browser::start().await;
    browser.open(&format!("{home}processes")).await;
    for (token, text) in [
        ("wrong", "This token is wrong"),
        (VIEWER, "Signed in as bob, who may not"),
    ] {
        browser
            .run(
                "document.querySelector('[name=token]').value = arguments[0]",
                &[token],
            )
            .await;
        browser.click("Sign in").await;
        browser.sees(text).await;
    }
    assert!(browser.shows("Relays").await && !browser.shows("Pause the relay").await);
    assert_eq!(
        browser
            .run("return [isSecureContext, document.cookie].join()", &[])
            .await,
        "true,"
    );
    browser.click("Sign out").await;

    sign_in(&browser, &format!("{home}processes")).await;
    browser.click("Pause the relay").await;
    browser.click("Pause relay").await;
    browser.sees("paused by ann").await;
    browser.open(&format!("{home}nothing")).await;
    browser.click("Go to the overview").await;
    browser.sees("Signed in as ann").await;
}
