//! NATS as companies run it.

use std::time::Duration;

use outbox::{JetStream, StreamSpec, nats::JetStreamBuilder};
use outbox_core::broker::Inspect;

use crate::{
    Certificates, NatsConfig, NatsServer, Proxy, eventually, free_port, nats_cluster_with,
};

const READY: Duration = Duration::from_secs(60);
/// The rate of [`NatsLayout::SlowLink`], in bytes per second.
const SLOW_RATE: u32 = 2_000_000;
/// The size of each stream in [`NatsLayout::LimitedAccount`].
const STREAM_BYTES: u64 = 32 << 20;
const LIMITED_ACCOUNT: &str = "accounts { APP: { users: [{ user: app, password: app }]
    limits: { max_connections: 20, max_subscriptions: 50 }
    jetstream: { max_file: 256MB, max_mem: 1MB, max_streams: 5, max_consumers: 20, max_bytes_required: true } } }
    no_auth_user: app";

/// A way to set up NATS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NatsLayout {
    /// JetStream is on a hub with the domain `hub`. Clients connect to a leaf node without JetStream.
    Leaf,
    /// Like `Leaf`, and the leaf node has its own JetStream, with the domain `edge`. Clients use that one.
    TwoDomains,
    /// Three servers whose certificate has only the name `localhost`. Clients know the first server.
    TlsCluster,
    /// Like `Leaf`, and the hub has the oldest version.
    MixedVersions,
    /// One server whose account has limits, and a stream of another team.
    LimitedAccount,
    /// One server behind a link with 2 MB/s and 10 ms in each direction.
    SlowLink,
}

/// The servers of a [`NatsLayout`].
#[derive(Debug)]
pub struct NatsSystem {
    layout: NatsLayout,
    /// The hub comes before its leaf node.
    pub servers: Vec<NatsServer>,
    link: Option<Proxy>,
    certificates: Option<Certificates>,
    url: String,
}

impl NatsSystem {
    /// Starts the servers, and waits until clients reach JetStream.
    pub async fn start(layout: NatsLayout) -> Self {
        let system = match layout {
            NatsLayout::Leaf | NatsLayout::TwoDomains | NatsLayout::MixedVersions => {
                Self::with_leaf(layout).await
            }
            NatsLayout::TlsCluster => {
                let certificates = Certificates::new("DNS:localhost");
                let servers = nats_cluster_with(&certificates.nats_block("")).await;
                let url = servers[0]
                    .nats()
                    .url()
                    .replace("nats://127.0.0.1", "tls://localhost");
                Self {
                    layout,
                    servers,
                    link: None,
                    certificates: Some(certificates),
                    url,
                }
            }
            NatsLayout::LimitedAccount => {
                Self::of(layout, NatsConfig::default().extra(LIMITED_ACCOUNT)).await
            }
            NatsLayout::SlowLink => {
                let direct = Self::of(layout, NatsConfig::default()).await;
                let link = Proxy::start(&direct.url).await;
                link.delay(Duration::from_millis(10));
                link.throttle(SLOW_RATE);
                Self {
                    url: link.through(&direct.url),
                    link: Some(link),
                    ..direct
                }
            }
        };
        system.await_jetstream().await;
        system
    }

    async fn of(layout: NatsLayout, config: NatsConfig) -> Self {
        let server = NatsServer::start_with(config).await;
        Self {
            layout,
            url: server.nats().url().to_owned(),
            servers: vec![server],
            link: None,
            certificates: None,
        }
    }

    async fn with_leaf(layout: NatsLayout) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        // Without `no_advertise`, the leaf node would learn a way round the proxy.
        let mut hub = NatsConfig::default().domain("hub").extra(&format!(
            "server_name: hub\nleafnodes {{ listen: {address:?}, no_advertise: true }}"
        ));
        if layout == NatsLayout::MixedVersions {
            hub = hub.oldest();
        }
        let hub = NatsServer::start_with(hub).await;
        let remote = format!("nats-leaf://{address}");
        let link = Proxy::start(&remote).await;
        let remote = link.through(&remote);
        let leaf = match layout {
            NatsLayout::TwoDomains => NatsConfig::default().domain("edge"),
            _ => NatsConfig::default().without_jetstream(),
        };
        let leaf = leaf.extra(&format!(
            "server_name: leaf\nleafnodes {{ remotes: [{{ url: {remote:?} }}] }}"
        ));
        let mut system = Self::of(layout, leaf).await;
        system.servers.insert(0, hub);
        system.link = Some(link);
        system
    }

    /// Waits until the link is up, and the cluster has a leader.
    pub async fn await_jetstream(&self) {
        let others = self.stream("BILLING", "billing.>");
        eventually("JetStream", READY, async || {
            let builder = match self.layout {
                NatsLayout::TwoDomains => self.builder().domain("hub"),
                NatsLayout::TlsCluster => self.builder().stream(others.clone().replicas(3)),
                _ => self.builder().stream(others.clone()),
            };
            let broker = builder.connect(self.url()).await?;
            // `connect` does not fail in an outage, and this call does.
            broker.has_consumer("billing.invoices").await
        })
        .await;
    }

    /// Returns the hub, its leaf node, and the link between them.
    #[must_use]
    pub fn into_hub_and_leaf(self) -> (NatsServer, NatsServer, Proxy) {
        let [hub, leaf] = self.servers.try_into().expect("two servers");
        (hub, leaf, self.link.expect("a link"))
    }

    /// The URL of the clients.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The link of the leaf node to its hub, or else that of the clients.
    ///
    /// # Panics
    ///
    /// When the layout has no link.
    #[must_use]
    pub const fn link(&self) -> &Proxy {
        self.link.as_ref().expect("a layout with a link")
    }

    /// A builder with the settings that the guide names for the layout.
    pub fn builder(&self) -> JetStreamBuilder {
        let builder = JetStream::builder();
        match (self.layout, &self.certificates) {
            (NatsLayout::Leaf | NatsLayout::MixedVersions, _) => builder.domain("hub"),
            (NatsLayout::LimitedAccount, _) => builder.dead_letter_max_bytes(STREAM_BYTES),
            (_, Some(certificates)) => builder.root_certificates(&certificates.ca),
            _ => builder,
        }
    }

    /// A stream that the layout accepts.
    pub fn stream(&self, name: &str, subject: &str) -> StreamSpec {
        let stream = StreamSpec::new(name, [subject]);
        match self.layout {
            NatsLayout::LimitedAccount => stream.max_bytes(STREAM_BYTES),
            _ => stream,
        }
    }
}
