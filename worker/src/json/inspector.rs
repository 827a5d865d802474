//! A serialiser that writes nothing, and stops at what JSON would hide.

use std::cell::Cell;

use serde::ser::{self, Serialize, Serializer};

/// The reason why the [`Inspector`] stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum Finding {
    #[error("JSON has no number {0}; use an Option or a string for it")]
    NotFinite(f64),
    /// The text of a `Result::Err`.
    #[error("{0}")]
    Error(String),
    #[error("the value cannot be serialised")]
    Unserialisable,
}

impl ser::Error for Finding {
    fn custom<T>(_: T) -> Finding {
        Finding::Unserialisable
    }
}

type Inspected = Result<(), Finding>;

/// Looks either for numbers that are not finite, or for a `Result::Err` outside structs and maps.
#[derive(Clone, Copy)]
pub(super) struct Inspector<'a> {
    finds_errors: bool,
    /// Whether the value is directly inside a `Some`.
    is_in_some: bool,
    /// Set if there is a `Some(None)`, which does not stop the inspection.
    has_nested_none: &'a Cell<bool>,
}

impl Inspector<'_> {
    /// Looks for numbers that are not finite, and returns whether the value contains `Some(None)`.
    pub(super) fn numbers<T: Serialize + ?Sized>(value: &T) -> Result<bool, Finding> {
        let has_nested_none = &Cell::new(false);
        value.serialize(Inspector { finds_errors: false, is_in_some: false, has_nested_none })?;
        Ok(has_nested_none.get())
    }

    pub(super) fn errors<T: Serialize + ?Sized>(value: &T) -> Inspected {
        value.serialize(Inspector {
            finds_errors: true,
            is_in_some: false,
            has_nested_none: &Cell::new(false),
        })
    }

    fn element<T: Serialize + ?Sized>(self, value: &T) -> Inspected {
        value.serialize(Inspector { is_in_some: false, ..self })
    }

    fn field<T: Serialize + ?Sized>(self, value: &T) -> Inspected {
        if self.finds_errors { Ok(()) } else { self.element(value) }
    }
}

/// Defines methods that return `$result` whatever their arguments are.
macro_rules! constant {
    ($type:ty = $result:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self $(, _: $argument)*) -> Result<$type, Finding> {
            Ok($result(self))
        }
    )*};
}

impl Serializer for Inspector<'_> {
    type Ok = ();
    type Error = Finding;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    constant! { () = |_| ();
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    constant! { Self = std::convert::identity;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(&'static str, usize) serialize_struct(&'static str, usize)
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    }

    fn serialize_f32(self, number: f32) -> Inspected {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Inspected {
        if number.is_finite() || self.finds_errors { Ok(()) } else { Err(Finding::NotFinite(number)) }
    }

    fn serialize_none(self) -> Inspected {
        self.has_nested_none.set(self.has_nested_none.get() || self.is_in_some);
        Ok(())
    }

    fn serialize_unit(self) -> Inspected {
        self.serialize_none()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Inspected {
        value.serialize(Inspector { is_in_some: true, ..self })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Inspected {
        self.field(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Inspected {
        match (name, variant) {
            ("Result", "Err") if self.finds_errors => {
                let error = serde_json::to_value(value).unwrap_or_default();
                Err(Finding::Error(error.as_str().map_or_else(|| error.to_string(), str::to_owned)))
            }
            ("Result", _) => self.element(value),
            _ => self.field(value),
        }
    }
}

/// Implements a trait for the parts of a compound value, which are passed to the method `$inspect`.
macro_rules! compound {
    ($($name:ident: $($method:ident($($key:ty)?)),+ => $inspect:ident;)*) => {$(
        impl ser::$name for Inspector<'_> {
            type Ok = ();
            type Error = Finding;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Inspected {
                self.$inspect(value)
            })+

            fn end(self) -> Inspected {
                Ok(())
            }
        }
    )*};
}

compound! {
    SerializeSeq: serialize_element() => element;
    SerializeTuple: serialize_element() => element;
    SerializeTupleStruct: serialize_field() => field;
    SerializeTupleVariant: serialize_field() => field;
    SerializeMap: serialize_key(), serialize_value() => field;
    SerializeStruct: serialize_field(&'static str) => field;
    SerializeStructVariant: serialize_field(&'static str) => field;
}
