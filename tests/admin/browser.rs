//! The dashboard in a real browser.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use axum::Router;
use outbox::dashboard::{Access, Role, dashboard};
use outbox_tests::{Browser, Database, Nginx, eventually, keys};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    admin::dashboard::TOKEN,
    support::shop::{Act, DEADLINE, Script, Shop, shipping},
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
    for page in [
        "",
        "dead-letters",
        "consumer?name=shipping",
        "message?id=consumer:1",
        "processes",
    ] {
        browser
            .open(&format!("http://127.0.0.1:{port}/{page}"))
            .await;
        let overflow =
            "const page = document.documentElement; return page.scrollWidth - page.clientWidth";
        assert_eq!(
            browser.run(overflow, &[]).await,
            0,
            "{page} is wider than the screen"
        );
    }
    relay.stop().await;
    consumer.stop().await;
}
