//! The service and the program sign in to NATS in the same ways.

use std::process::Command;

use outbox::{Bus, JetStream, StreamSpec, nats::JetStreamBuilder};
use outbox_tests::{Database, NatsConfig, NatsServer, WorkDir, program};

use super::Cli;
use crate::guarantees::{
    procedures::order,
    shop::{Act, Script, shipping},
};

/// The example of the NATS documentation.
const SEED: &str = "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY";
const PUBLIC_KEY: &str = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4";

/// The program finds the service's dead letter with all of `variables`, and not if one of them is missing.
async fn signs_in(server: &str, service: JetStreamBuilder, variables: &[(&'static str, &str)]) {
    let nats = NatsServer::start_with(NatsConfig::default().extra(server)).await;
    let broker = service.stream(StreamSpec::new("SHOP", ["shop.>"]));
    let broker = broker.connect(nats.nats().url()).await.unwrap();
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let runtime = bus
        .runtime()
        .broker(broker)
        .state(Script::new(|_, _| Act::Reject));
    let running = runtime.consumer(shipping()).start().await.unwrap();
    order(&bus, 1..2).await;

    let without = |missing: &str| {
        let given = variables.iter().filter(|(name, _)| *name != missing);
        given.fold(Cli::new(&db.url), |cli, (name, value)| {
            cli.with(name, value)
        })
    };
    without("").await_list("dead list", 1).await;
    for (missing, _) in variables {
        let refused = without(missing).run("dead list").await;
        assert_ne!(refused.code, 0, "without {missing}: {refused:#?}");
    }
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_token() {
    let (server, service) = (
        "authorization { token: hunter2 }",
        JetStream::builder().token("hunter2"),
    );
    signs_in(server, service, &[("NATS_TOKEN", "hunter2")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_an_nkey() {
    let server = format!("authorization {{ users: [ {{ nkey: {PUBLIC_KEY} }} ] }}");
    let folder = WorkDir::new("secrets");
    let file = folder.path().join("seed");
    std::fs::write(&file, format!("{SEED}\n")).unwrap();
    for variable in [
        ("NATS_NKEY_SEED", SEED),
        ("NATS_NKEY", file.to_str().unwrap()),
    ] {
        signs_in(&server, JetStream::builder().nkey(SEED), &[variable]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_client_certificate() {
    let folder = WorkDir::new("certificates");
    for request in [
        "-subj /CN=authority -keyout ca.key -out ca.pem",
        "-subj /CN=shop -keyout shop.key -out shop.pem -CA ca.pem -CAkey ca.key \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost",
    ] {
        let openssl = Command::new(program("openssl", "openssl"))
            .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes".split(' '))
            .args(request.split(' '))
            .current_dir(folder.path())
            .output()
            .unwrap();
        assert!(openssl.status.success(), "{openssl:?}");
    }
    let [ca, certificate, key] = ["ca.pem", "shop.pem", "shop.key"]
        .map(|name| folder.path().join(name).display().to_string());
    let server = format!(
        "tls {{ ca_file: {ca:?}, cert_file: {certificate:?}, key_file: {key:?}, verify: true }}"
    );
    let service = JetStream::builder()
        .root_certificates(&ca)
        .client_certificate(&certificate, &key);
    let variables = [
        ("NATS_CA", &*ca),
        ("NATS_CERT", &certificate),
        ("NATS_KEY", &key),
    ];
    signs_in(&server, service, &variables).await;
}
