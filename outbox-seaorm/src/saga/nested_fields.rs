//! Keeps the fields inside a state's fields that this build does not know.
//!
//! An unknown field stays with its object. An object is found by its name in the enclosing object. In an array, it is found by
//! its known fields if the handler has left them unchanged, and otherwise by its position if the length is unchanged.

use std::fmt;

use outbox_core::internal::keeps_values;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::{RawValue, to_raw_value};

/// A value before the handler has run.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoredValue<'a> {
    pub(super) stored: &'a RawValue,
    /// The value as this build writes it, without the unknown fields.
    pub(super) known: &'a RawValue,
}

impl StoredValue<'_> {
    /// Returns `new` with the unknown fields of this value, or `None` if there are none to add.
    pub(super) fn add_unknown(self, new: &RawValue) -> Option<Box<RawValue>> {
        if self.stored.get() == self.known.get() {
            return None;
        }
        self.add_to_object(new).or_else(|| self.add_to_array(new))
    }

    fn add_to_object(self, new: &RawValue) -> Option<Box<RawValue>> {
        let [stored, known, mut new] = parse_all::<JsonObject>([self.stored, self.known, new])?;
        let mut has_added = false;
        for (name, stored) in stored.0 {
            let added = match (known.get(&name), new.get(&name)) {
                (Some(known), Some(new)) => StoredValue {
                    stored: &stored,
                    known,
                }
                .add_unknown(new),
                (None, None) => Some(stored),
                _ => None,
            };
            if let Some(value) = added {
                has_added = true;
                new.set(name, value);
            }
        }
        to_raw_value(&new).ok().filter(|_| has_added)
    }

    fn add_to_array(self, new: &RawValue) -> Option<Box<RawValue>> {
        let [stored, known, mut new] =
            parse_all::<Vec<Box<RawValue>>>([self.stored, self.known, new])?;
        let items = stored.iter().zip(&known);
        // A `HashSet` writes its items in another order than it has read them, so a position proves nothing there.
        let pairs = items.map(|(stored, known)| {
            is_within(known, stored).then_some(StoredValue { stored, known })
        });
        let mut unmatched = Vec::from_iter(pairs);
        let take_equal = |item: &RawValue| {
            let mut candidates = unmatched.iter_mut();
            candidates.find_map(|old| old.take_if(|old| old.known.get() == item.get()))
        };
        let mut origins = Vec::from_iter(new.iter().map(AsRef::as_ref).map(take_equal));
        if origins.len() == unmatched.len() {
            for (origin, at_position) in origins.iter_mut().zip(unmatched) {
                *origin = origin.or(at_position);
            }
        }
        let mut has_added = false;
        for (item, origin) in new.iter_mut().zip(origins) {
            if let Some(value) = origin.and_then(|origin| origin.add_unknown(item)) {
                has_added = true;
                *item = value;
            }
        }
        to_raw_value(&new).ok().filter(|_| has_added)
    }
}

/// Returns whether `whole` has each value of `part`.
pub(super) fn is_within(part: &RawValue, whole: &RawValue) -> bool {
    keeps_values(part.get().as_bytes(), whole.get().as_bytes())
}

fn parse_all<T: for<'de> Deserialize<'de>>(values: [&RawValue; 3]) -> Option<[T; 3]> {
    let [a, b, c] = values.map(|value| serde_json::from_str(value.get()).ok());
    Some([a?, b?, c?])
}

/// The fields of an object in their order, which can matter in the user's map.
struct JsonObject(Vec<(String, Box<RawValue>)>);

impl JsonObject {
    fn get(&self, name: &str) -> Option<&RawValue> {
        let field = self.0.iter().find(|(other, _)| other == name);
        field.map(|(_, value)| &**value)
    }

    fn set(&mut self, name: String, value: Box<RawValue>) {
        match self.0.iter_mut().find(|(other, _)| *other == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name, value)),
        }
    }
}

impl Serialize for JsonObject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for JsonObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for JsonObject {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(field) = fields.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
