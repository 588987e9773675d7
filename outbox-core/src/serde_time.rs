//! This module writes and reads times in JSON. A point in time is a text in RFC 3339, and a duration is a number of
//! seconds.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// A time or a duration that is written to JSON as a text or a number. Serde's default would write an object with
/// seconds and nanoseconds.
pub trait Time: Sized {
    type Json: Serialize + for<'de> Deserialize<'de>;

    fn to_json(&self) -> Option<Self::Json>;

    fn from_json(json: Self::Json) -> Option<Self>;
}

impl Time for SystemTime {
    type Json = String;

    fn to_json(&self) -> Option<String> {
        let since = self.duration_since(Self::UNIX_EPOCH).unwrap_or_default();
        let time = OffsetDateTime::UNIX_EPOCH.checked_add(since.try_into().ok()?)?;
        time.format(&Rfc3339).ok()
    }

    fn from_json(json: String) -> Option<Self> {
        OffsetDateTime::parse(&json, &Rfc3339).ok().map(Into::into)
    }
}

impl Time for Duration {
    type Json = f64;

    fn to_json(&self) -> Option<f64> {
        Some(self.as_secs_f64())
    }

    /// Saturates at `Duration::MAX`, because the `f64` of that duration is rounded up and would not convert back.
    fn from_json(json: f64) -> Option<Self> {
        (json >= 0.0).then(|| Self::try_from_secs_f64(json).unwrap_or(Self::MAX))
    }
}

impl<T: Time> Time for Option<T> {
    type Json = Option<T::Json>;

    fn to_json(&self) -> Option<Self::Json> {
        Some(self.as_ref().and_then(T::to_json))
    }

    fn from_json(json: Self::Json) -> Option<Self> {
        json.map_or(Some(None), |json| T::from_json(json).map(Some))
    }
}

pub fn serialize<T: Time, S: Serializer>(time: &T, to: S) -> Result<S::Ok, S::Error> {
    let json = time.to_json();
    json.ok_or_else(|| ser::Error::custom("a time is out of range"))?
        .serialize(to)
}

pub fn deserialize<'de, T: Time, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_json(Deserialize::deserialize(from)?)
        .ok_or_else(|| de::Error::custom("not a time in RFC 3339, or a number of seconds"))
}
