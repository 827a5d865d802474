//! Wraps a serialiser, so that equal values give equal bytes and no value changes on the way.
//!
//! Each `HashMap` and `HashSet` is written in a fixed order, because unique keys and the ids of a job's
//! children are derived from the bytes of a payload. A value that JSON would turn into `None` is refused.

use std::any::type_name;

use serde::ser::{self, Error, Serialize, Serializer};

/// Wraps a value, a serialiser, or the serialiser of a compound value.
pub(super) struct Checked<T>(pub(super) T, pub(super) Rules);

/// The checks that depend on the position of a value.
#[derive(Clone, Copy, Default)]
pub(super) struct Rules {
    /// Whether the value is directly inside a `Some`, so that it must not be `null`.
    is_in_some: bool,
    /// Whether a `Result::Err` is refused with its text. The fields of structs and maps are data.
    refuses_errors: bool,
}

impl Rules {
    pub(super) const WITHOUT_ERRORS: Rules = Rules { is_in_some: false, refuses_errors: true };

    fn of_element(self) -> Rules {
        Rules { is_in_some: false, ..self }
    }
}

impl<S: Serializer> Checked<S> {
    fn unless(self, is_refused: bool, reason: &str) -> Result<S, S::Error> {
        if is_refused { Err(S::Error::custom(reason)) } else { Ok(self.0) }
    }
}

const NOT_FINITE: &str = "JSON has no number for NaN or infinity; use an Option or a string for it";
const NESTED_NONE: &str =
    "Some(None), Some(()) and Some(Value::Null) would arrive as None; use an enum instead";

impl<T: Serialize> Serialize for Checked<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Checked(serializer, self.1))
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
            self.0.$method($($argument),*).map(|inner| $wrap(inner, self.1))
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for Checked<S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Checked<S::SerializeSeq>;
    type SerializeTuple = Checked<S::SerializeTuple>;
    type SerializeTupleStruct = Checked<S::SerializeTupleStruct>;
    type SerializeTupleVariant = Checked<S::SerializeTupleVariant>;
    type SerializeMap = Checked<S::SerializeMap>;
    type SerializeStruct = Checked<S::SerializeStruct>;
    type SerializeStructVariant = Checked<S::SerializeStructVariant>;

    forward! { |written, _| written;
        serialize_bool(v: bool) -> Ok serialize_char(v: char) -> Ok serialize_str(v: &str) -> Ok
        serialize_i8(v: i8) -> Ok serialize_i16(v: i16) -> Ok serialize_i32(v: i32) -> Ok
        serialize_i64(v: i64) -> Ok serialize_i128(v: i128) -> Ok serialize_u8(v: u8) -> Ok
        serialize_u16(v: u16) -> Ok serialize_u32(v: u32) -> Ok serialize_u64(v: u64) -> Ok
        serialize_u128(v: u128) -> Ok serialize_bytes(v: &[u8]) -> Ok serialize_unit_struct(name: Name) -> Ok
        serialize_unit_variant(name: Name, index: u32, variant: Name) -> Ok
    }

    forward! { |list, rules: Rules| Checked(list, rules.of_element());
        serialize_seq(len: Option<usize>) -> SerializeSeq
        serialize_tuple(len: usize) -> SerializeTuple
    }

    forward! { |fields, _| Checked(fields, Rules::default());
        serialize_map(len: Option<usize>) -> SerializeMap
        serialize_struct(name: Name, len: usize) -> SerializeStruct
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant
    }

    fn serialize_f32(self, v: f32) -> Result<S::Ok, S::Error> {
        self.unless(!v.is_finite(), NOT_FINITE)?.serialize_f32(v)
    }

    fn serialize_f64(self, v: f64) -> Result<S::Ok, S::Error> {
        self.unless(!v.is_finite(), NOT_FINITE)?.serialize_f64(v)
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        let is_in_some = self.1.is_in_some;
        self.unless(is_in_some, NESTED_NONE)?.serialize_none()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.serialize_none()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.serialize_some(&Checked(value, Rules { is_in_some: true, ..self.1 }))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.0.serialize_newtype_struct(name, &Checked(value, Rules { refuses_errors: false, ..self.1 }))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let rules = if name == "Result" { self.1.of_element() } else { Rules::default() };
        if rules.refuses_errors && variant == "Err" {
            let error = serde_json::to_value(value).unwrap_or_default();
            return Err(S::Error::custom(error.as_str().map_or_else(|| error.to_string(), str::to_owned)));
        }
        self.0.serialize_newtype_variant(name, index, variant, &Checked(value, rules))
    }

    fn collect_str<T: std::fmt::Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.collect_str(value)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let items = items.into_iter().map(|item| Checked(item, self.1.of_element()));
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
        let entries = entries.into_iter().map(|(key, value)| (key, Checked(value, Rules::default())));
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
        impl<S: ser::$name> ser::$name for Checked<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                self.0.$method($($key,)? &Checked(value, self.1))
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
