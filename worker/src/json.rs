//! Converts the application's values to and from JSON, and finds those that would change on the way.

pub(crate) mod strict;
pub(crate) mod unknown;
mod writer;

use std::any::type_name;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::Error as _;

use self::writer::{Checked, Rules};

/// Like `serde_json::to_vec`, but sorts hash tables, and refuses NaN, infinity and `Some(None)`, which would
/// be read as `None`.
pub(crate) fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, serde_json::Error> {
    serde_json::to_vec(&Checked(value, Rules::default()))
}

/// Like `serde_json::from_slice`, with errors that quote no value.
pub(crate) fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(json).map_err(without_value)
}

/// Removes the value from an error such as `invalid type: string "secret", expected u32`.
pub(crate) fn without_value(error: serde_json::Error) -> serde_json::Error {
    let text = error.to_string();
    let quotes = ["invalid type", "invalid value", "unknown variant"].iter().any(|it| text.starts_with(it));
    let Some(start) = text.find(['"', '`']).filter(|_| quotes) else { return error };
    let end = text.rfind(", expected ").unwrap_or(text.len());
    if end < start {
        return error;
    }
    serde_json::Error::custom(format!("{}{}", text[..start].trim_end(), &text[end..]))
}

/// Returns an error message if `value`, whose JSON is `json`, is a `Result::Err` or a list with one. This is
/// what a missing `?` after `timeout`, `spawn` or `join_all` leaves. Fields of structs and maps are data.
pub(crate) fn hidden_error<T: Serialize + ?Sized>(value: &T, json: &[u8]) -> Option<String> {
    // The search for text is much faster than a second pass over the value.
    str::from_utf8(json).ok().filter(|json| json.contains("{\"Err\":"))?;
    let error = serde_json::to_vec(&Checked(value, Rules::WITHOUT_ERRORS)).err()?;
    Some(format!(
        "{error} (this error was returned inside `Ok`; add `?`, or put it into a struct to keep it)"
    ))
}

/// Reads the payload of a job. A key that `T` does not use is an error, because its value would be lost.
///
/// `null` and `{}` both stand for "no arguments". A unit struct ignores the result of an earlier node.
pub(crate) fn payload<T: DeserializeOwned>(json: &[u8]) -> Result<T, serde_json::Error> {
    let read = |json: &[u8]| {
        let (mut reader, mut unused) = (serde_json::Deserializer::from_slice(json), None);
        let value = serde_ignored::deserialize(&mut reader, |path| {
            if let serde_ignored::Path::Map { key, .. } = path {
                unused.get_or_insert(key);
            }
        })?;
        let Some(key) = unused else { return reader.end().map(|()| value) };
        Err(serde_json::Error::custom(format!(
            "the type has no field {:?}; add the field, or `#[serde(alias)]` if it was renamed",
            windlass_protocol::job::clip(key, 100)
        )))
    };
    read(json)
        .or_else(|error| {
            let is_unit_struct = size_of::<T>() == 0 && type_name::<T>() != "()";
            match json.trim_ascii() {
                b"null" => read(b"{}"),
                other if other == b"{}" || is_unit_struct => read(b"null"),
                _ => return Err(error),
            }
            .map_err(|_| error)
        })
        .map_err(without_value)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::{Rng, SeedableRng};
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize)]
    struct Report<T> {
        value: T,
    }

    #[test]
    fn every_float_arrives_equal_or_is_refused() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let floats = (0..20_000).map(|_| f64::from_bits(rng.next_u64()));
        for float in
            floats.chain([-0.0, f64::INFINITY, f64::NAN]).chain((0..1_000).map(|n| f64::from(n) / 7.0))
        {
            let arrived = to_vec(&[Some(float), None]).ok().map(|json| payload::<[Option<f64>; 2]>(&json));
            let bits = arrived.map(|floats| floats.unwrap().map(|float| float.map(f64::to_bits)));
            assert_eq!(bits, float.is_finite().then_some([Some(float.to_bits()), None]), "{float}");
        }
        let nested = Report { value: BTreeMap::from([("a", Err::<(), _>((1, f32::NAN)))]) };
        assert!(to_vec(&nested).unwrap_err().to_string().contains("NaN"));
    }

    #[test]
    fn hash_tables_are_sorted_and_everything_else_keeps_its_order() {
        use std::collections::{HashMap, HashSet};
        let hashed: HashMap<_, HashSet<_>> = (0..9).map(|n| (n, (0..n).collect())).collect();
        let sorted: BTreeMap<_, Vec<_>> = (0..9).map(|n| (n, (0..n).collect())).collect();
        let raw = serde_json::value::RawValue::from_string(r#"{"b":1,"a":2}"#.to_owned()).unwrap();
        let rest = (vec![2, 1], BTreeSet::from([9, 10]), u128::MAX, 0.1_f32, raw);
        assert_eq!(
            to_vec(&Report { value: (Some(vec![hashed]), &rest) }).unwrap(),
            serde_json::to_vec(&Report { value: (Some(vec![sorted]), &rest) }).unwrap()
        );
    }

    #[test]
    fn only_none_directly_inside_some_is_refused() {
        assert!(to_vec(&Report { value: [Some(None::<u8>)] }).is_err());
        assert!(to_vec(&Some(serde_json::Value::Null)).is_err());
        assert!(to_vec(&Some(Report { value: None::<u8> })).is_ok() && to_vec(&Some([None::<u8>])).is_ok());
    }

    #[test]
    fn key_that_the_type_does_not_use_is_refused() {
        #[derive(Debug, Deserialize)]
        struct Mail {
            cc: Option<Box<Mail>>,
        }
        assert!(payload::<Mail>(br#"{"cc":{}}"#).unwrap().cc.is_some());
        for json in [r#"{"copy":{}}"#, r#"{"cc":{"copy":{}}}"#] {
            assert!(payload::<Mail>(json.as_bytes()).unwrap_err().to_string().contains("no field \"copy\""));
        }
    }

    #[test]
    fn errors_name_types_but_no_values() {
        for (error, start) in [
            (payload::<u8>(br#""078, expected 078""#).unwrap_err(), "invalid type: string, expected u8"),
            (from_slice::<u8>(b"1078").unwrap_err(), "invalid value: integer, expected u8"),
            (from_slice::<Result<(), ()>>(br#""078""#).unwrap_err(), "unknown variant, expected `Ok`"),
        ] {
            assert!(error.to_string().starts_with(start) && !error.to_string().contains("078"), "{error}");
        }
    }

    #[test]
    fn error_is_found_in_results_options_and_lists_but_not_in_fields() {
        fn found(value: impl Serialize) -> bool {
            hidden_error(&value, &to_vec(&value).unwrap()).is_some_and(|text| text.starts_with("declined ("))
        }
        let (failed, done) = (Err::<u8, _>("declined"), Ok::<_, &str>(1));
        assert!(found(failed) && found(Some(failed)) && found(Ok::<_, ()>(failed)));
        assert!(found([done, failed]) && found((1, failed)));
        assert!(!found([done]) && !found(Report { value: failed }));
        assert!(!found(serde_json::json!({"Err": "declined"})));
    }

    #[test]
    fn null_and_an_empty_object_both_mean_no_arguments() {
        #[derive(Deserialize)]
        struct Cleanup;
        #[derive(Deserialize)]
        struct Options {
            limit: Option<u8>,
        }
        assert!(payload::<Cleanup>(b"{}").is_ok() && payload::<Cleanup>(b"\"result\"").is_ok());
        assert_eq!(payload::<Options>(b"null").unwrap().limit, None);
        assert!(payload::<()>(b"7").is_err() && payload::<u8>(b"1 2").is_err());
        assert!(payload::<u8>(b"null").unwrap_err().to_string().contains("null"));
    }
}
