//! The service and the program sign in to NATS in the same ways.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use nkeys::KeyPair;
use outbox::{Bus, JetStream, StreamSpec, nats::JetStreamBuilder};
use outbox_tests::{Certificates, Database, NatsConfig, NatsServer, WorkDir};
use serde_json::{Value, json};

use super::Cli;
use crate::{
    guide::procedures::order,
    support::shop::{Act, Script, shipping},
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
    without("").says("consumers", 0, "shipping").await;
    for (missing, _) in variables {
        let refused = without(missing).run("consumers").await;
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

/// A token of NATS's decentralised authentication: <https://github.com/nats-io/jwt>.
fn jwt(issuer: &KeyPair, subject: &KeyPair, claims: &Value) -> String {
    let encode = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
    let header = encode(json!({"typ": "JWT", "alg": "ed25519-nkey"}));
    let body =
        encode(json!({"iss": issuer.public_key(), "sub": subject.public_key(), "nats": claims}));
    let signed = format!("{header}.{body}");
    let signature = URL_SAFE_NO_PAD.encode(issuer.sign(signed.as_bytes()).unwrap());
    format!("{signed}.{signature}")
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_credentials_file() {
    let (operator, user) = (KeyPair::new_operator(), KeyPair::new_user());
    let (system, shop) = (KeyPair::new_account(), KeyPair::new_account());
    let account = |key: &KeyPair, storage: i64| {
        let limits = json!({"subs": -1, "data": -1, "payload": -1, "conn": -1, "disk_storage": storage, "streams": storage, "consumer": storage});
        let claims = json!({"type": "account", "version": 2, "limits": limits});
        format!("{}: {:?}", key.public_key(), jwt(&operator, key, &claims))
    };
    let server = format!(
        "operator: {:?}\nsystem_account: {}\nresolver: MEMORY\nresolver_preload: {{ {}, {} }}",
        jwt(
            &operator,
            &operator,
            &json!({"type": "operator", "version": 2})
        ),
        system.public_key(),
        account(&system, 0),
        account(&shop, -1),
    );
    let claims = json!({"type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1});
    let text = format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
        jwt(&shop, &user, &claims),
        user.seed().unwrap()
    );
    let folder = WorkDir::new("secrets");
    let file = folder.path().join("shop.creds").display().to_string();
    std::fs::write(&file, &text).unwrap();
    for (service, variable) in [
        (
            JetStream::builder().credentials_file(&file),
            ("NATS_CREDS", &*file),
        ),
        (
            JetStream::builder().credentials(&text),
            ("NATS_CREDS_TEXT", &*text),
        ),
    ] {
        signs_in(&server, service, &[variable]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_client_certificate() {
    let certificates = Certificates::new("IP:127.0.0.1,DNS:localhost");
    let Certificates {
        ca,
        certificate,
        key,
        ..
    } = &certificates;
    let server = certificates.nats_block("verify: true");
    let service = JetStream::builder()
        .root_certificates(ca)
        .client_certificate(certificate, key);
    let variables = [
        ("NATS_CA", ca.as_str()),
        ("NATS_CERT", certificate),
        ("NATS_KEY", key),
    ];
    signs_in(&server, service, &variables).await;
}
