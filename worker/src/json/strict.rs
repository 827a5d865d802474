//! Refuses values that would not be read back equal from their JSON.

use std::any::type_name;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

/// A value that fails to serialise unless it is read back equal from its JSON.
///
/// It does for results, steps, signals and messages what [`Job::strict`](crate::Job::strict) does for a
/// payload. The JSON is that of `T`, so the reader needs no wrapper.
///
/// ```
/// use windlass_worker::Strict;
///
/// assert_eq!(serde_json::to_string(&Strict(Some(Some(7)))).unwrap(), "7");
/// // This would be written as `null`, and arrive as `None`.
/// assert!(serde_json::to_string(&Strict(Some(None::<u8>))).is_err());
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Strict<T>(pub T);

impl<T: Serialize + DeserializeOwned + PartialEq> Serialize for Strict<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let checked = super::to_vec(&self.0).and_then(|json| check_unchanged(&self.0, &json));
        checked.map_err(serde::ser::Error::custom)?;
        self.0.serialize(serializer)
    }
}

/// Checks that `json`, which was written for `value`, is read as an equal value.
pub(crate) fn check_unchanged<T: DeserializeOwned + PartialEq>(
    value: &T,
    json: &[u8],
) -> serde_json::Result<()> {
    let problem = match super::from_slice::<T>(json) {
        Ok(arrived) if arrived == *value => return Ok(()),
        Ok(_) => "would arrive changed; look for skipped fields and untagged enums".to_owned(),
        Err(error) => format!("cannot be read from its own JSON: {error}"),
    };
    Err(serde::ser::Error::custom(format!("this {} {problem}", type_name::<T>())))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::json::to_vec;

    #[derive(PartialEq, Serialize, Deserialize)]
    struct Skipping {
        #[serde(skip)]
        field: u8,
    }

    #[test]
    fn value_is_written_as_usual_or_refused_with_its_type() {
        assert_eq!(to_vec(&Strict((0..9).collect::<HashSet<u8>>())).unwrap(), b"[0,1,2,3,4,5,6,7,8]");
        let error = to_vec(&Strict(Skipping { field: 1 })).unwrap_err().to_string();
        assert!(error.contains("Skipping would arrive changed"), "{error}");
    }
}
