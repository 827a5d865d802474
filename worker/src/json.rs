//! Converts the application's values to and from JSON, and finds those that would change on the way.

mod inspector;
mod sorted;
pub(crate) mod strict;
pub(crate) mod unknown;

use std::any::type_name;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::Error as _;

use self::inspector::{Finding, Inspector};
use self::sorted::Sorted;
use crate::context::JobCtx;
use crate::log;

/// The maximum number of unused keys that a process warns about.
const WARNED_KEYS_MAX: usize = 1_000;

/// Like `serde_json::to_vec`, but sorts hash tables, and refuses NaN and infinity, which would be `null`.
pub(crate) fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, serde_json::Error> {
    let json = serde_json::to_vec(&Sorted(value))?;
    if contains(&json, b"null") {
        match Inspector::numbers(value) {
            Err(finding @ Finding::NotFinite(_)) => return Err(serde_json::Error::custom(finding)),
            Ok(true) => warn_of_nested_none(type_name::<T>()),
            _ => {}
        }
    }
    Ok(json)
}

/// `Some(None)` is not refused, because a type with its own `Deserialize` can restore it.
#[cold]
fn warn_of_nested_none(of_type: &'static str) {
    static WARNED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    if WARNED.lock().unwrap_or_else(PoisonError::into_inner).insert(of_type) {
        log::warning!(
            of_type,
            "a value contains Some(None), which is written as null and normally arrives as None; use an enum, \
             or serde_with::rust::double_option"
        );
    }
}

/// Returns the [hidden error](hidden_error) in a value of a strict job. For other jobs it is data, and gets
/// one warning for each type.
pub(crate) fn failure_in<T: Serialize + ?Sized>(job: &JobCtx, value: &T, json: &[u8]) -> Option<String> {
    static WARNED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let error = hidden_error(value, json)?;
    if job.running().states.strictness.covers(job.kind()) {
        return Some(error);
    }
    if WARNED.lock().unwrap_or_else(PoisonError::into_inner).insert(type_name::<T>()) {
        log::warning!(in job, error, "a value with an error counts as a success, because the job is not strict");
    }
    None
}

/// Returns an error message if `value`, whose JSON is `json`, is a `Result::Err` or a list with one. This is
/// what a missing `?` after `timeout`, `spawn` or `join_all` leaves. Fields of structs and maps are data.
fn hidden_error<T: Serialize + ?Sized>(value: &T, json: &[u8]) -> Option<String> {
    if !contains(json, b"{\"Err\":") {
        return None;
    }
    let Err(Finding::Error(error)) = Inspector::errors(value) else { return None };
    Some(format!(
        "{error} (this error was returned inside `Ok`; add `?`, or put it into a struct to keep it)"
    ))
}

fn contains(json: &[u8], part: &[u8]) -> bool {
    // The search for text is much faster than a comparison at every position.
    str::from_utf8(json).ok().zip(str::from_utf8(part).ok()).is_some_and(|(json, part)| json.contains(part))
}

/// Reads the payload of a job of this kind, and warns once about each key that `T` does not use.
///
/// `null` and `{}` both stand for "no arguments". A unit struct ignores the result of an earlier node.
pub(crate) fn payload<T: DeserializeOwned>(kind: &str, json: &[u8]) -> Result<T, serde_json::Error> {
    let read = |json: &[u8]| {
        let mut reader = serde_json::Deserializer::from_slice(json);
        let value = serde_ignored::deserialize(&mut reader, |path| warn_of_unused_key(kind, &path))?;
        reader.end().map(|()| value)
    };
    read(json).or_else(|error| {
        let is_unit_struct = size_of::<T>() == 0 && type_name::<T>() != "()";
        match json.trim_ascii() {
            b"null" => read(b"{}"),
            other if other == b"{}" || is_unit_struct => read(b"null"),
            _ => return Err(error),
        }
        .map_err(|_| error)
    })
}

#[cold]
fn warn_of_unused_key(kind: &str, path: &serde_ignored::Path<'_>) {
    static WARNED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());
    let serde_ignored::Path::Map { key, .. } = path else { return };
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    let key = windlass_core::job::clip(key.clone(), 100);
    if warned.len() < WARNED_KEYS_MAX && warned.insert((kind.to_owned(), key.clone())) {
        log::warning!(
            kind,
            key,
            "the payload has a key that the handler's type ignores; was a field renamed?"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
            let arrived =
                to_vec(&[Some(float), None]).ok().map(|json| payload::<[Option<f64>; 2]>("k", &json));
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
    fn only_none_directly_inside_some_is_reported() {
        assert!(Inspector::numbers(&Report { value: [Some(None::<u8>)] }).unwrap());
        assert!(!Inspector::numbers(&Some(Report { value: None::<u8> })).unwrap());
        assert!(Inspector::numbers(&Some(serde_json::Value::Null)).unwrap());
        assert!(!Inspector::numbers(&Some([None::<u8>])).unwrap());
        assert!(to_vec(&(Some(None::<u8>), f64::NAN)).is_err());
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
        assert!(payload::<Cleanup>("k", b"{}").is_ok() && payload::<Cleanup>("k", b"\"result\"").is_ok());
        assert_eq!(payload::<Options>("k", b"null").unwrap().limit, None);
        assert!(payload::<()>("k", b"7").is_err() && payload::<u8>("k", b"1 2").is_err());
        assert!(payload::<u8>("k", b"null").unwrap_err().to_string().contains("null"));
    }
}
