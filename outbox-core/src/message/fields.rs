//! Walks a value as serde writes it, to find what its JSON does not show: a number that is not finite, and which keys are the
//! names of fields. The keys of a map are data, so they must stay out of errors.

use std::{any::type_name, collections::BTreeSet, fmt};

use serde::{Serialize, Serializer, ser};

/// The fields that lead to a value, the innermost first.
#[derive(Debug, Default)]
pub(super) struct FieldPath(pub(super) Vec<String>);

/// What stands for the key of a map in a [`FieldPath`].
pub(super) const ANY_KEY: &str = "*";

impl FieldPath {
    pub(super) fn within(mut self, name: &str) -> Self {
        self.0.push(name.to_owned());
        self
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("the value");
        }
        let outermost_first = Vec::from_iter(self.0.iter().rev().map(String::as_str));
        write!(f, "the field `{}`", outermost_first.join("."))
    }
}

/// Returns the place of the first NaN or infinite number in `value`.
pub(super) fn find_non_finite(value: &(impl Serialize + ?Sized)) -> Option<FieldPath> {
    match value.serialize(&mut Walker { names: None }) {
        Err(Stop::NonFinite(path)) => Some(path),
        Err(Stop::Failed) | Ok(()) => None,
    }
}

/// Returns the names of all fields and variants in `value`.
pub(super) fn names(value: &(impl Serialize + ?Sized)) -> BTreeSet<String> {
    let mut walker = Walker {
        names: Some(BTreeSet::new()),
    };
    let _ = value.serialize(&mut walker);
    walker.names.unwrap_or_default()
}

#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error("a number is not finite")]
    NonFinite(FieldPath),
    #[error("the value cannot be written")]
    Failed,
}

impl ser::Error for Stop {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::Failed
    }
}

struct Walker {
    names: Option<BTreeSet<String>>,
}

impl Walker {
    fn note(&mut self, name: impl FnOnce() -> String) {
        if let Some(names) = &mut self.names {
            names.insert(name());
        }
    }

    fn field(
        &mut self,
        name: impl Fn() -> String,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Stop> {
        self.note(&name);
        value.serialize(self).map_err(|stop| match stop {
            Stop::NonFinite(path) => Stop::NonFinite(path.within(&name())),
            Stop::Failed => Stop::Failed,
        })
    }
}

macro_rules! plain {
    ($($method:ident($($type:ty),*);)+) => {$(
        fn $method(self, $(_: $type),*) -> Result<(), Stop> {
            Ok(())
        }
    )+};
}

macro_rules! compound {
    ($($method:ident($($type:ty),*) -> $list:ident;)+) => {$(
        type $list = Self;

        fn $method(self, $(_: $type),*) -> Result<Self, Stop> {
            Ok(self)
        }
    )+};
}

macro_rules! variant {
    ($($method:ident -> $list:ident;)+) => {$(
        type $list = Self;

        fn $method(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Self, Stop> {
            self.note(|| variant.to_owned());
            Ok(self)
        }
    )+};
}

impl Serializer for &mut Walker {
    type Ok = ();
    type Error = Stop;

    plain! {
        serialize_bool(bool);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_i128(i128);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
        serialize_u128(u128);
        serialize_char(char);
        serialize_str(&str);
        serialize_bytes(&[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(&'static str);
        serialize_unit_variant(&'static str, u32, &'static str);
    }

    compound! {
        serialize_seq(Option<usize>) -> SerializeSeq;
        serialize_tuple(usize) -> SerializeTuple;
        serialize_tuple_struct(&'static str, usize) -> SerializeTupleStruct;
        serialize_map(Option<usize>) -> SerializeMap;
        serialize_struct(&'static str, usize) -> SerializeStruct;
    }

    variant! {
        serialize_tuple_variant -> SerializeTupleVariant;
        serialize_struct_variant -> SerializeStructVariant;
    }

    fn serialize_f32(self, value: f32) -> Result<(), Stop> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Stop> {
        value
            .is_finite()
            .ok_or_else(|| Stop::NonFinite(FieldPath::default()))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Stop> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Stop> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Stop> {
        self.field(|| variant.to_owned(), value)
    }

    /// The default would allocate the text.
    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> Result<(), Stop> {
        Ok(())
    }
}

macro_rules! lists {
    ($($list:ident::$method:ident($($name:ident)?);)+) => {$(
        impl ser::$list for &mut Walker {
            type Ok = ();
            type Error = Stop;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Stop> {
                lists!(@visit self, value $(, $name)?)
            }

            fn end(self) -> Result<(), Stop> {
                Ok(())
            }
        }
    )+};
    (@visit $walker:ident, $value:ident) => { $value.serialize(&mut **$walker) };
    (@visit $walker:ident, $value:ident, $name:ident) => { $walker.field(|| $name.to_owned(), $value) };
}

lists! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(name);
    SerializeStructVariant::serialize_field(name);
}

impl ser::SerializeMap for &mut Walker {
    type Ok = ();
    type Error = Stop;

    fn serialize_key<K: Serialize + ?Sized>(&mut self, _: &K) -> Result<(), Stop> {
        Ok(())
    }

    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), Stop> {
        self.field(|| ANY_KEY.to_owned(), value)
    }

    fn serialize_entry<K: Serialize + ?Sized, V: Serialize + ?Sized>(
        &mut self,
        key: &K,
        value: &V,
    ) -> Result<(), Stop> {
        if !is_field_name::<K>() {
            return self.serialize_value(value);
        }
        let name = || {
            serde_json::to_value(key)
                .ok()
                .and_then(|name| name.as_str().map(str::to_owned))
                .unwrap_or_default()
        };
        self.field(name, value)
    }

    fn end(self) -> Result<(), Stop> {
        Ok(())
    }
}

/// With `flatten` or `tag`, serde writes a struct as a map. The name of a field is then a bare `str`, which the key of a real map
/// cannot be.
pub(super) fn is_field_name<K: ?Sized>() -> bool {
    type_name::<K>() == type_name::<str>()
}
