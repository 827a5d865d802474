//! Writes each `HashMap` and `HashSet` in a fixed order. Unique keys and the ids of a job's children are
//! derived from the bytes of a payload, so equal values must give equal bytes.

use std::any::type_name;

use serde::ser::{self, Serialize, Serializer};

/// Wraps a value, a serialiser, or the serialiser of a compound value.
pub(super) struct Sorted<T>(pub(super) T);

impl<T: Serialize> Serialize for Sorted<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Sorted(serializer))
    }
}

/// Serde does not say whether the order of a collection has a meaning, but each collection passes itself to
/// `collect_seq` or `collect_map`. One that is not recognised keeps its order.
fn has_random_order<I>() -> bool {
    type_name::<I>().starts_with("&std::collections::hash::")
}

fn sort_key(value: &impl Serialize) -> Option<Vec<u8>> {
    serde_json::to_vec(value).ok()
}

/// Defines methods that pass their arguments on, and apply `$wrap` to the result.
macro_rules! forward {
    ($wrap:expr; $($method:ident($($argument:ident: $type:ty),*) -> $result:ident)*) => {$(
        fn $method(self $(, $argument: $type)*) -> Result<Self::$result, S::Error> {
            self.0.$method($($argument),*).map($wrap)
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for Sorted<S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Sorted<S::SerializeSeq>;
    type SerializeTuple = Sorted<S::SerializeTuple>;
    type SerializeTupleStruct = Sorted<S::SerializeTupleStruct>;
    type SerializeTupleVariant = Sorted<S::SerializeTupleVariant>;
    type SerializeMap = Sorted<S::SerializeMap>;
    type SerializeStruct = Sorted<S::SerializeStruct>;
    type SerializeStructVariant = Sorted<S::SerializeStructVariant>;

    forward! { std::convert::identity;
        serialize_bool(v: bool) -> Ok serialize_char(v: char) -> Ok serialize_str(v: &str) -> Ok
        serialize_i8(v: i8) -> Ok serialize_i16(v: i16) -> Ok serialize_i32(v: i32) -> Ok
        serialize_i64(v: i64) -> Ok serialize_i128(v: i128) -> Ok serialize_u8(v: u8) -> Ok
        serialize_u16(v: u16) -> Ok serialize_u32(v: u32) -> Ok serialize_u64(v: u64) -> Ok
        serialize_u128(v: u128) -> Ok serialize_f32(v: f32) -> Ok serialize_f64(v: f64) -> Ok
        serialize_bytes(v: &[u8]) -> Ok serialize_none() -> Ok serialize_unit() -> Ok
        serialize_unit_struct(name: Name) -> Ok
        serialize_unit_variant(name: Name, index: u32, variant: Name) -> Ok
    }

    forward! { Sorted;
        serialize_seq(len: Option<usize>) -> SerializeSeq
        serialize_map(len: Option<usize>) -> SerializeMap
        serialize_tuple(len: usize) -> SerializeTuple
        serialize_struct(name: Name, len: usize) -> SerializeStruct
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.serialize_some(&Sorted(value))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.0.serialize_newtype_struct(name, &Sorted(value))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.0.serialize_newtype_variant(name, index, variant, &Sorted(value))
    }

    fn collect_str<T: std::fmt::Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.collect_str(value)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let items = items.into_iter().map(Sorted);
        if !has_random_order::<I>() {
            return self.0.collect_seq(items);
        }
        let mut items: Vec<_> = items.collect();
        items.sort_by_cached_key(sort_key);
        self.0.collect_seq(items)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<S::Ok, S::Error> {
        let entries = entries.into_iter().map(|(key, value)| (key, Sorted(value)));
        if !has_random_order::<I>() {
            return self.0.collect_map(entries);
        }
        let mut entries: Vec<_> = entries.collect();
        entries.sort_by_cached_key(|(key, _)| sort_key(key));
        self.0.collect_map(entries)
    }
}

/// Implements a trait for the parts of a compound value.
macro_rules! compound {
    ($($name:ident: $($method:ident($($key:ident)?)),+;)*) => {$(
        impl<S: ser::$name> ser::$name for Sorted<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                self.0.$method($($key,)? &Sorted(value))
            })+

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

compound! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(key);
    SerializeStructVariant: serialize_field(key);
}
