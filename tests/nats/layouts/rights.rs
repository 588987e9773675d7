//! A service runs with `Topology::Verify`, and with exactly the permissions that `outbox permissions --print` lists.

use std::{assert_matches, path::PathBuf, time::Duration};

use async_nats::ConnectOptions;
use futures_util::{FutureExt, StreamExt};
use outbox::{
    Broker, Consumer, HandlerError, IntegrationEvent, JetStream, ReplyError, Running, Runtime,
    StreamSpec,
    admin::MessageFilter,
    contracts::Contract,
    handler, handlers,
    nats::{JetStreamBuilder, Topology},
    replies,
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{NatsConfig, NatsServer, Operate, WorkDir, count_messages, eventually};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::Site;
use crate::{
    admin::command_line::Cli,
    support::shop::{Act, DEADLINE, OrderPlaced, OrderShipped, Script, await_count, numbers, ship},
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.invoiced")]
struct Invoiced {
    tenant: String,
    number: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.check", reply = Checked)]
struct Check {}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.checked")]
struct Checked {}

#[handler(consumer = "credit")]
async fn refuse(_: Check) -> Result<Checked, HandlerError> {
    Err(HandlerError::reject("no credit"))
}

#[handler(consumer = "shipping")]
async fn remind(invoice: Invoiced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    tx.execute_unprepared(&format!("INSERT INTO effects VALUES ({})", invoice.number))
        .await?;
    Ok(())
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "pay.received")]
struct Paid {
    number: i64,
}

#[handler(consumer = "shipping")]
async fn release_parcel(paid: Paid, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    tx.execute_unprepared(&format!("INSERT INTO effects VALUES ({})", paid.number))
        .await?;
    Ok(())
}

#[handler(consumer = "cache")]
async fn forget(_: OrderShipped) -> Result<(), HandlerError> {
    Ok(())
}

/// The versions of the shop.
#[derive(Clone, Copy)]
enum Release {
    First,
    WithReminders,
    WithMovedReminders,
    /// Also has another ack wait.
    WithPayments,
}

impl Release {
    fn consumers(self) -> Vec<Consumer> {
        let mut all = vec![
            handlers![refuse],
            replies![Check],
            handlers![forget].on_every_instance(),
        ];
        match self {
            Self::First => all.push(handlers![ship]),
            Self::WithReminders => all.push(handlers![ship, remind]),
            Self::WithPayments => {
                all.push(handlers![ship, remind, release_parcel].ack_wait(Duration::from_mins(1)))
            }
            Self::WithMovedReminders => all.extend([
                handlers![ship],
                handlers![remind].named("reminders").moved_from("shipping"),
            ]),
        }
        all
    }
}

/// The shop, and a server whose user `shop` has the printed permissions.
struct Company {
    site: Site,
    server: NatsServer,
    folder: WorkDir,
    domain: Option<&'static str>,
    streams: Vec<StreamSpec>,
}

impl Company {
    async fn open(domain: Option<&'static str>) -> Self {
        let folder = WorkDir::new("rights");
        let users = folder.path().join("users.conf");
        std::fs::write(&users, users_with("")).unwrap();
        // The server looks for an included file below the folder of its configuration.
        let include = format!(
            "include {:?}",
            format!("{}{}", "../".repeat(20), users.display())
        );
        let config = domain
            .into_iter()
            .fold(NatsConfig::default().extra(&include), NatsConfig::domain);
        Self {
            site: Site::open().await,
            server: NatsServer::start_with(config).await,
            folder,
            domain,
            streams: vec![
                StreamSpec::new("SHOP", ["shop.>"]),
                StreamSpec::new("PAY", ["pay.>"]),
            ],
        }
    }

    fn builder(&self) -> JetStreamBuilder {
        let builder = self
            .streams
            .iter()
            .cloned()
            .fold(JetStream::builder(), JetStreamBuilder::stream)
            .inbox_prefix("_INBOX_shop")
            .topology(Topology::Verify);
        self.domain
            .into_iter()
            .fold(builder, JetStreamBuilder::domain)
    }

    fn runtime(&self, release: Release) -> Runtime {
        let script = Script::new(|number, before| {
            if (number, before) == (1, 0) {
                Act::Reject
            } else {
                Act::Ship
            }
        });
        let runtime = self.site.bus.runtime().state(script);
        release
            .consumers()
            .into_iter()
            .fold(runtime, Runtime::consumer)
    }

    fn contract(&self) -> PathBuf {
        self.folder.path().join("shop.json")
    }

    fn cli(&self, user: &str) -> Cli {
        let cli = self.site.cli().with("NATS_URL", self.server.nats().url());
        cli.with("NATS_USER", user).with("NATS_PASSWORD", user)
    }

    fn write_contract(&self, release: Release) {
        self.write_contract_with(release, &self.builder());
    }

    fn write_contract_with(&self, release: Release, builder: &JetStreamBuilder) {
        let contract = Contract::of(&self.runtime(release), "1.0.0")
            .nats(builder)
            .publishes_without_schema::<Paid>()
            .publishes_without_schema::<OrderPlaced>()
            .publishes_without_schema::<OrderShipped>()
            .publishes_without_schema::<Invoiced>()
            .private::<Check>()
            .private::<Checked>();
        std::fs::write(self.contract(), contract.document().to_string()).unwrap();
    }

    /// Runs the two commands, and returns the printed permissions.
    async fn prepare(&self, release: Release) -> String {
        self.write_contract(release);
        let (admin, contract) = (self.cli("admin"), self.contract());
        admin
            .says(
                &format!("provision '{}'", contract.display()),
                0,
                "consumer `shipping` is up to date",
            )
            .await;
        let printed = admin
            .run(&format!("permissions --print '{}'", contract.display()))
            .await;
        assert_eq!(printed.code, 0, "{printed:#?}");
        printed.stdout
    }

    async fn grant(&self, permissions: &str) {
        std::fs::write(
            self.folder.path().join("users.conf"),
            users_with(permissions),
        )
        .unwrap();
        self.server.stop().await;
        self.server.restart().await;
    }

    async fn broker(&self) -> JetStream {
        let builder = self.builder().user_and_password("shop", "shop");
        builder.connect(self.server.nats().url()).await.unwrap()
    }

    async fn start(&self, release: Release) -> Running {
        self.runtime(release)
            .broker(self.broker().await)
            .start()
            .await
            .unwrap()
    }

    async fn deploy(&self, release: Release) -> Running {
        self.grant(&self.prepare(release).await).await;
        self.start(release).await
    }

    async fn as_admin(&self) -> async_nats::Client {
        let options = ConnectOptions::with_user_and_password("admin".into(), "admin".into());
        self.server.nats().connect_with(options).await
    }

    async fn filters(&self) -> Vec<String> {
        let jetstream = async_nats::jetstream::new(self.as_admin().await);
        let stream = jetstream.get_stream("SHOP").await.unwrap();
        let config = stream.consumer_info("shop_shipping").await.unwrap().config;
        let one = Some(config.filter_subject).filter(|filter| !filter.is_empty());
        config.filter_subjects.into_iter().chain(one).collect()
    }

    async fn execute(&self, sql: &str) {
        self.site
            .db
            .connection
            .execute_unprepared(sql)
            .await
            .unwrap();
    }

    async fn invoice(&self, number: i64) {
        let tenant = "acme".to_owned();
        self.publish(&Invoiced { tenant, number }).await;
    }

    async fn publish(&self, event: &impl IntegrationEvent) {
        let tx = self.site.bus.begin().await.unwrap();
        self.site.bus.publish(&tx, event).await.unwrap();
        tx.commit().await.unwrap();
    }

    async fn dead_letter_and_failed_request(&self) {
        let bus = &self.site.bus;
        let jetstream = async_nats::jetstream::new(self.as_admin().await);
        let copies = async || {
            count_messages(&jetstream, "OUTBOX_DLQ_shop")
                .await
                .cast_signed()
        };
        self.site.order(0..2).await;
        await_count("the copy of the dead letter", 1, copies).await;
        let letters = bus
            .admin()
            .dead_letters(&MessageFilter::default())
            .await
            .unwrap();
        let [letter] = letters.as_slice() else {
            panic!("{letters:?}")
        };
        assert!(bus.admin().replay(letter.id).await.unwrap());
        self.site.await_effects(0..2).await;
        await_count("the end of the copy", 0, copies).await;

        let tx = bus.begin().await.unwrap();
        let pending = bus.request(&tx, &Check {}).await.unwrap();
        tx.commit().await.unwrap();
        let outcome = pending.wait(DEADLINE).await;
        assert_matches!(outcome, Err(ReplyError::DeadLetter(_)));
    }

    /// Handles an order. Then the database loses its effect, and the record of the position after it.
    async fn handle_and_forget(&self, release: Release, number: i64) {
        self.execute("CREATE TABLE old_loss AS SELECT * FROM outbox_loss; CREATE TABLE old_inbox AS SELECT * FROM outbox_inbox").await;
        let running = self.start(release).await;
        self.site.order(number..number + 1).await;
        let query = format!("SELECT number FROM effects WHERE number = {number}");
        eventually("the effect", DEADLINE, async || {
            numbers(&self.site.db.connection, &query).await == [number]
        })
        .await;
        running.stop().await.unwrap();
        self.execute(&format!(
            "DELETE FROM outbox_loss; INSERT INTO outbox_loss SELECT * FROM old_loss; DELETE FROM effects WHERE number = {number};
             DELETE FROM outbox_inbox; INSERT INTO outbox_inbox SELECT * FROM old_inbox; DROP TABLE old_loss; DROP TABLE old_inbox"
        ))
        .await;
    }

    async fn rewind(&self, release: Release) {
        self.handle_and_forget(release, 3).await;
        let running = self.start(release).await;
        self.site.await_effects(0..4).await;
        running.stop().await.unwrap();
    }

    /// A cancellation is pruned only if no consumer still waits for its message.
    async fn prune(&self) {
        let bus = &self.site.bus;
        let tx = bus.begin().await.unwrap();
        let _ = bus.cancel(&tx, uuid::Uuid::now_v7()).await.unwrap();
        tx.commit().await.unwrap();
        self.execute("UPDATE outbox_job SET changed_at = 0").await;
        let broker = Broker::new(self.broker().await);
        eventually("the pruning", DEADLINE, async || {
            bus.store()
                .prune_jobs(&broker, Duration::from_hours(1))
                .await
                .unwrap();
            numbers(
                &self.site.db.connection,
                "SELECT COUNT(*) AS number FROM outbox_job",
            )
            .await
                == [0]
        })
        .await;
    }
}

fn users_with(permissions: &str) -> String {
    format!(
        "authorization {{ users: [\n{{ user: admin, password: admin }}\n{{ user: shop, password: shop\n{permissions} }}\n] }}"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shop_runs_with_the_printed_permissions() {
    for domain in [None, Some("hub")] {
        let company = Company::open(domain).await;
        let running = company.deploy(Release::First).await;
        // The running build gets no message for a handler of the next one.
        company.prepare(Release::WithReminders).await;
        company.invoice(2).await;
        Box::pin(company.dead_letter_and_failed_request()).await;
        assert_eq!(company.filters().await, ["shop.orders.placed"]);
        running.stop().await.unwrap();

        // The new handler gets the earlier invoice in a backfill. The earlier release still starts.
        let running = company.deploy(Release::WithReminders).await;
        company.site.await_effects(0..3).await;
        running.stop().await.unwrap();
        company.start(Release::First).await.stop().await.unwrap();
        Box::pin(company.rewind(Release::WithReminders)).await;

        // Without its inbox rows, a moved handler that began too early would repeat the first invoice.
        company.execute("DELETE FROM outbox_inbox").await;
        let running = company.deploy(Release::WithMovedReminders).await;
        company.invoice(4).await;
        company.site.await_effects(0..5).await;
        company.prune().await;
        running.stop().await.unwrap();
        let log = company.server.log();
        let refused = Vec::from_iter(log.lines().filter(|line| line.contains("Violation")));
        assert!(refused.is_empty(), "{refused:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_passes_only_if_the_service_can_run_and_reaches_no_subscriber() {
    let company = Company::open(Some("hub")).await;
    let check = format!("permissions '{}'", company.contract().display());
    let shop = company.cli("shop");
    company.write_contract(Release::First);
    company
        .grant(r#"permissions: { publish: { deny: ["$JS.API.STREAM.CREATE.>"] } }"#)
        .await;
    for user in [&shop, &company.cli("admin")] {
        user.says(&check, 3, "stream `SHOP` does not exist").await;
    }

    let permissions = company.prepare(Release::First).await;
    for needed in [
        "CONSUMER.CREATE.SHOP",
        "shop.credit.check.dead",
        "$JS.ACK",
        "letter.credit",
    ] {
        let others = permissions.lines().filter(|line| !line.contains(needed));
        company.grant(&Vec::from_iter(others).join("\n")).await;
        shop.says(&check, 3, needed).await;
    }
    company.grant(&permissions).await;
    company.write_contract(Release::WithPayments);
    shop.says(&check, 3, "MSG.NEXT.PAY.shop_shipping").await;
    company.write_contract_with(
        Release::First,
        &company.builder().dead_letter_max_bytes(1 << 20),
    );
    shop.says(&check, 3, "`OUTBOX_DLQ_shop` differs").await;
    company.write_contract(Release::First);
    let elsewhere = Site::open().await;
    shop.clone()
        .with("DATABASE_URL", &elsewhere.db.url)
        .says(&check, 3, "outbox take-over")
        .await;
    company
        .grant(&company.prepare(Release::WithReminders).await)
        .await;
    let admin = company.as_admin().await;
    let mut events = admin.subscribe("shop.>").await.unwrap();
    let round_trip = async || admin.request("$JS.API.INFO", "".into()).await.unwrap();
    round_trip().await;
    shop.says(&check, 0, "can run").await;
    round_trip().await;
    assert!(events.next().now_or_never().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn provisioning_changes_nothing_for_the_running_build() {
    let company = Company::open(None).await;
    company.deploy(Release::First).await.stop().await.unwrap();

    // The command rewinds the durable, and then the running build does.
    Box::pin(company.handle_and_forget(Release::First, 2)).await;
    company
        .grant(&company.prepare(Release::WithPayments).await)
        .await;
    assert_eq!(company.filters().await, ["shop.orders.placed"]);
    let jetstream = async_nats::jetstream::new(company.as_admin().await);
    assert_eq!(
        jetstream
            .get_stream("PAY")
            .await
            .unwrap()
            .cached_info()
            .state
            .consumer_count,
        0
    );
    company.publish(&Paid { number: 4 }).await;
    company.invoice(5).await;
    let running = company.start(Release::First).await;
    company.site.await_effects(2..3).await;
    running.stop().await.unwrap();
    Box::pin(company.handle_and_forget(Release::First, 3)).await;
    let running = company.start(Release::First).await;
    company.site.await_effects(2..4).await;
    running.stop().await.unwrap();

    let running = company.start(Release::WithPayments).await;
    company.site.await_effects(2..6).await;
    running.stop().await.unwrap();

    // After a rollback, the consumer still reads the stream of the removed handler.
    let permissions = company.prepare(Release::First).await;
    assert!(
        permissions.contains("MSG.NEXT.PAY.shop_shipping"),
        "{permissions}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subject_moves_to_a_provisioned_stream_after_its_unread_messages() {
    let mut company = Company::open(None).await;
    let apart = std::mem::replace(
        &mut company.streams,
        vec![StreamSpec::new("SHOP", ["shop.>", "pay.>"])],
    );
    company
        .deploy(Release::WithPayments)
        .await
        .stop()
        .await
        .unwrap();
    let relay = company
        .site
        .bus
        .runtime()
        .broker(company.broker().await)
        .start()
        .await
        .unwrap();
    company.publish(&Paid { number: 0 }).await;
    let jetstream = async_nats::jetstream::new(company.as_admin().await);
    await_count("the payment", 1, async || {
        count_messages(&jetstream, "SHOP").await.cast_signed()
    })
    .await;
    relay.stop().await.unwrap();

    company.streams = apart;
    company.publish(&Paid { number: 1 }).await;
    let running = company.deploy(Release::WithPayments).await;
    company.site.await_effects(0..2).await;
    running.stop().await.unwrap();
}
