//! Writes JSON in which the keys of each map are sorted, so that equal values with a `HashMap` have equal bytes.
//!
//! Fields of structs and items of arrays keep their order. Texts and integers are sorted as a `BTreeMap` sorts them. So a
//! value without a `HashMap` usually keeps its bytes, and with them the fingerprint that an inbox has stored.
//! `serde_json::Value` could not do that: it sorts the fields of structs, too.

use serde::{
    Serialize, Serializer,
    ser::{self, Error as _},
};
use serde_json::value::{RawValue, to_raw_value};

use super::fields::is_field_name;

/// Wraps a value, or a part of a serializer. Each part wraps the values that it passes on.
pub(super) struct Sorted<T>(pub(super) T);

impl<T: Serialize + ?Sized> Serialize for Sorted<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Sorted(serializer))
    }
}

/// Implements methods that contain no further value.
macro_rules! forward {
    ($($method:ident($($argument:ident: $type:ty),*);)+) => {$(
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument),*)
        }
    )+};
}

/// Implements methods that contain one value.
macro_rules! forward_value {
    ($($method:ident($($argument:ident: $type:ty),*);)+) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($argument: $type,)* value: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument,)* &Sorted(value))
        }
    )+};
}

/// Implements methods that begin a list of values.
macro_rules! forward_list {
    ($($method:ident($($argument:ident: $type:ty),*) -> $list:ident;)+) => {$(
        type $list = Sorted<S::$list>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$list, S::Error> {
            self.0.$method($($argument),*).map(Sorted)
        }
    )+};
}

impl<S: Serializer> Serializer for Sorted<S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeMap = SortedMap<S::SerializeMap>;

    forward! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_f32(value: f32);
        serialize_f64(value: f64);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(name: &'static str);
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str);
    }

    forward_value! {
        serialize_some();
        serialize_newtype_struct(name: &'static str);
        serialize_newtype_variant(name: &'static str, index: u32, variant: &'static str);
    }

    forward_list! {
        serialize_seq(length: Option<usize>) -> SerializeSeq;
        serialize_tuple(length: usize) -> SerializeTuple;
        serialize_tuple_struct(name: &'static str, length: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, length: usize) -> SerializeTupleVariant;
        serialize_struct(name: &'static str, length: usize) -> SerializeStruct;
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, length: usize) -> SerializeStructVariant;
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        Ok(SortedMap {
            map: self.0.serialize_map(length)?,
            key: None,
            entries: Vec::new(),
        })
    }
}

/// Implements the traits of lists, whose values keep their order.
macro_rules! lists {
    ($($list:ident::$method:ident($($argument:ident: $type:ty),*);)+) => {$(
        impl<L: ser::$list> ser::$list for Sorted<L> {
            type Ok = L::Ok;
            type Error = L::Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($argument: $type,)* value: &T) -> Result<(), L::Error> {
                self.0.$method($($argument,)* &Sorted(value))
            }

            fn end(self) -> Result<L::Ok, L::Error> {
                self.0.end()
            }
        }
    )+};
}

lists! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(name: &'static str);
    SerializeStructVariant::serialize_field(name: &'static str);
}

/// A key of a map. Integers are ordered by their value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    integer: Option<i128>,
    text: String,
}

impl Key {
    fn of(key: &(impl Serialize + ?Sized)) -> serde_json::Result<Self> {
        let json = serde_json::to_string(key)?;
        if json.starts_with(['{', '[', 'n']) {
            return Err(serde_json::Error::custom("a key is no text or number"));
        }
        Ok(Self {
            integer: json.parse().ok(),
            text: serde_json::from_str(&json).unwrap_or(json),
        })
    }
}

/// Collects the entries of a map, and writes them in the order of their keys.
pub(super) struct SortedMap<M> {
    map: M,
    /// The key whose value comes next.
    key: Option<Key>,
    entries: Vec<(Key, Box<RawValue>)>,
}

impl<M: ser::SerializeMap> SortedMap<M> {
    fn write_entries(&mut self) -> Result<(), M::Error> {
        self.entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut entries = self.entries.drain(..);
        entries.try_for_each(|(key, value)| self.map.serialize_entry(&key.text, &value))
    }
}

impl<M: ser::SerializeMap> ser::SerializeMap for SortedMap<M> {
    type Ok = M::Ok;
    type Error = M::Error;

    fn serialize_key<K: Serialize + ?Sized>(&mut self, key: &K) -> Result<(), M::Error> {
        self.key = Some(Key::of(key).map_err(M::Error::custom)?);
        Ok(())
    }

    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), M::Error> {
        let key = self.key.take();
        let key = key.ok_or_else(|| M::Error::custom("a value has no key"))?;
        let value = to_raw_value(&Sorted(value)).map_err(M::Error::custom)?;
        self.entries.push((key, value));
        Ok(())
    }

    fn serialize_entry<K: Serialize + ?Sized, V: Serialize + ?Sized>(
        &mut self,
        key: &K,
        value: &V,
    ) -> Result<(), M::Error> {
        if is_field_name::<K>() {
            self.write_entries()?;
            return self.map.serialize_entry(key, &Sorted(value));
        }
        self.serialize_key(key)?;
        self.serialize_value(value)
    }

    fn end(mut self) -> Result<M::Ok, M::Error> {
        self.write_entries()?;
        self.map.end()
    }
}
