//! Rust types that an event's field can have, with generated values.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    num::{NonZeroI32, NonZeroU8},
    time::Duration,
};

use fastrand::Rng;
use outbox::{IntegrationEvent, contracts::Contract, testing::golden_as};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// So many values of each type are generated.
const VALUES: u64 = 200;

#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct Event<T> {
    pub(super) field: T,
}

/// All forms have one name, as the builds of one event do.
impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> IntegrationEvent for Event<T> {
    type Codec = outbox::codec::Json;

    const TYPE: &'static str = "shop.compared";
    const VERSION: u16 = 1;
    const SUBJECT: &'static str = Self::TYPE;
}

type Golden = Box<dyn Fn(&str, u64)>;

/// An event with a field of one type.
pub(super) struct Type {
    pub(super) name: &'static str,
    pub(super) publisher: Value,
    pub(super) consumer: Value,
    /// Calls `golden_as` with a name, and with the value of a seed.
    pub(super) golden: Golden,
    payloads: Vec<String>,
    decodes: fn(&str) -> bool,
}

impl Type {
    fn new<T>(name: &'static str, generate: fn(&mut Rng) -> T) -> Self
    where
        T: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static,
    {
        let event = move |seed| Event {
            field: generate(&mut Rng::with_seed(seed)),
        };
        Self {
            name,
            publisher: Contract::new("a", "1").publishes::<Event<T>>().document(),
            consumer: Contract::new("b", "1").handles::<Event<T>>("b").document(),
            golden: Box::new(move |name, seed| golden_as(name, &event(seed))),
            payloads: (0..VALUES)
                .map(|seed| serde_json::to_string(&event(seed)).unwrap())
                .collect(),
            decodes: |payload| serde_json::from_str::<Event<T>>(payload).is_ok(),
        }
    }

    /// A generated payload of this type that serde does not decode as `other`.
    pub(super) fn refused_by(&self, other: &Self) -> Option<&String> {
        self.payloads.iter().find(|it| !(other.decodes)(it))
    }
}

macro_rules! serde_types {
    ($($item:item)*) => {$(
        #[derive(Serialize, Deserialize, JsonSchema)]
        $item
    )*};
}

serde_types! {
    struct Point { x: i32, y: i32 }
    struct OnlyX { x: i64 }
    #[serde(deny_unknown_fields)]
    struct Strict { x: i64 }
    struct Labelled { x: i32, #[serde(default, skip_serializing_if = "Option::is_none")] label: Option<String> }
    struct Counted { x: i32, #[serde(default)] label: u8 }
    struct Extensible { x: i32, #[serde(flatten)] more: BTreeMap<String, String> }
    struct Seconds { secs: u64, nanos: u32 }
    struct Peer { a: SocketAddr, b: String }
    struct Link { a: SocketAddr, b: SocketAddr }
    struct Named { #[schemars(email)] a: String, b: String }
    struct Located { #[schemars(email)] a: String, b: SocketAddr }
    #[serde(untagged)]
    enum Shape { Line { x: i32, y: i32 }, Dot { z: u8 } }
    struct Tree { value: u8, children: Vec<Self> }
    struct WideTree { value: u16, children: Vec<Self> }
    enum Two { A, B }
    enum Three { A, B, C }
    enum External { A, B(u8) }
    enum WideExternal { A, B(u64) }
    #[serde(tag = "kind")]
    enum Internal { A, B { x: i32 } }
    #[serde(tag = "kind")]
    enum WideInternal { A, B { x: i64 }, C }
    #[serde(tag = "kind", content = "x")]
    enum Adjacent { A, B(i32) }
    #[serde(untagged)]
    enum Untagged { Number(u8), Text(String) }
    struct Flat { y: i32, #[serde(flatten)] inner: Internal }
}

/// An integer that is often at the edge of its type.
macro_rules! int {
    ($rng:ident, $type:ident) => {
        [$type::MIN, $type::MAX, 0, 1, $rng.$type(..)][$rng.usize(..5)]
    };
}

fn text(rng: &mut Rng) -> String {
    ["", "A", "x", "label", "7", "1.2.3.4", "two words", "ä"][rng.usize(..8)].to_owned()
}

fn list<T, C: FromIterator<T>>(rng: &mut Rng, item: fn(&mut Rng) -> T) -> C {
    (0..rng.usize(..4)).map(|_| item(rng)).collect()
}

fn address(rng: &mut Rng) -> SocketAddr {
    if rng.bool() {
        ([rng.u8(..); 4], 80).into()
    } else {
        ([rng.u8(..); 16], 80).into()
    }
}

fn internal(rng: &mut Rng) -> Internal {
    if rng.bool() {
        Internal::A
    } else {
        Internal::B { x: int!(rng, i32) }
    }
}

macro_rules! types {
    ($rng:ident: $($type:ty = $value:expr),* $(,)?) => {
        vec![$(Type::new::<$type>(stringify!($type), |$rng| $value)),*]
    };
}

pub(super) fn all() -> Vec<Type> {
    types![rng:
        bool = rng.bool(),
        u8 = int!(rng, u8),
        u16 = int!(rng, u16),
        u32 = int!(rng, u32),
        u64 = int!(rng, u64),
        u128 = int!(rng, u128),
        i8 = int!(rng, i8),
        i32 = int!(rng, i32),
        i64 = int!(rng, i64),
        i128 = int!(rng, i128),
        NonZeroU8 = NonZeroU8::new(int!(rng, u8)).unwrap_or(NonZeroU8::MIN),
        NonZeroI32 = NonZeroI32::new(int!(rng, i32)).unwrap_or(NonZeroI32::MIN),
        f32 = rng.f32() * 1e9,
        f64 = rng.f64() * 1e300,
        char = rng.char(..),
        String = text(rng),
        Ipv4Addr = int!(rng, u32).into(),
        IpAddr = if rng.bool() { [rng.u8(..); 4].into() } else { [rng.u8(..); 16].into() },
        SocketAddr = address(rng),
        SocketAddrV4 = SocketAddrV4::new(int!(rng, u32).into(), 80),
        Peer = Peer { a: address(rng), b: text(rng) },
        Link = Link { a: address(rng), b: address(rng) },
        Named = Named { a: "a@example.com".to_owned(), b: text(rng) },
        Located = Located { a: "a@example.com".to_owned(), b: address(rng) },
        Shape = if rng.bool() { Shape::Line { x: 1, y: int!(rng, i32) } } else { Shape::Dot { z: 1 } },
        Duration = Duration::new(int!(rng, u64), rng.u32(..1_000_000_000)),
        Option<u8> = rng.bool().then(|| int!(rng, u8)),
        Option<u64> = rng.bool().then(|| int!(rng, u64)),
        Option<String> = rng.bool().then(|| text(rng)),
        Vec<u8> = list(rng, |rng| int!(rng, u8)),
        Vec<i64> = list(rng, |rng| int!(rng, i64)),
        Vec<Option<u8>> = list(rng, |rng| rng.bool().then(|| int!(rng, u8))),
        BTreeSet<u8> = list(rng, |rng| int!(rng, u8)),
        [u8; 2] = [int!(rng, u8), int!(rng, u8)],
        (u8, String) = (int!(rng, u8), text(rng)),
        (u8, u8, u8) = (int!(rng, u8), 0, 0),
        BTreeMap<String, i32> = list(rng, |rng| (text(rng), int!(rng, i32))),
        BTreeMap<String, String> = list(rng, |rng| (text(rng), text(rng))),
        BTreeMap<u8, i32> = list(rng, |rng| (int!(rng, u8), 1)),
        BTreeMap<u32, i32> = list(rng, |rng| (int!(rng, u32), 1)),
        BTreeMap<u64, i32> = list(rng, |rng| (int!(rng, u64), 1)),
        Value = json!([null, 1, "a", [], { "x": 1.5 }])[rng.usize(..5)].take(),
        Point = Point { x: int!(rng, i32), y: 1 },
        OnlyX = OnlyX { x: int!(rng, i64) },
        Strict = Strict { x: int!(rng, i64) },
        Labelled = Labelled { x: int!(rng, i32), label: rng.bool().then(|| text(rng)) },
        Counted = Counted { x: int!(rng, i32), label: int!(rng, u8) },
        Extensible = Extensible { x: 1, more: list(rng, |rng| (["label", "y"][rng.usize(..2)].to_owned(), text(rng))) },
        Seconds = Seconds { secs: int!(rng, u64), nanos: int!(rng, u32) },
        Tree = Tree { value: 1, children: list(rng, |rng| Tree { value: int!(rng, u8), children: Vec::new() }) },
        WideTree = WideTree { value: 1, children: list(rng, |rng| WideTree { value: int!(rng, u16), children: Vec::new() }) },
        Two = if rng.bool() { Two::A } else { Two::B },
        Three = rng.choice([Three::A, Three::B, Three::C]).unwrap(),
        External = if rng.bool() { External::A } else { External::B(int!(rng, u8)) },
        WideExternal = if rng.bool() { WideExternal::A } else { WideExternal::B(int!(rng, u64)) },
        Internal = internal(rng),
        WideInternal = { let x = int!(rng, i64); rng.choice([WideInternal::A, WideInternal::B { x }, WideInternal::C]).unwrap() },
        Adjacent = if rng.bool() { Adjacent::A } else { Adjacent::B(int!(rng, i32)) },
        Untagged = if rng.bool() { Untagged::Number(int!(rng, u8)) } else { Untagged::Text(text(rng)) },
        Flat = Flat { y: 1, inner: internal(rng) },
    ]
}
