//! Carries the fields that a type does not have from one stored value to the next.

use serde::de::DeserializeOwned;
use serde_ignored::Path;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// Each field with the JSON pointer of its object, its name and its value.
pub(crate) struct UnknownFields(Vec<(String, String, Value)>);

impl UnknownFields {
    pub(crate) fn read<T: DeserializeOwned>(json: &str) -> serde_json::Result<(T, UnknownFields)> {
        let mut places = Vec::new();
        let value = serde_ignored::deserialize(&mut serde_json::Deserializer::from_str(json), |path| {
            if let Path::Map { parent, key } = path {
                places.extend(pointer_to(parent).map(|object| (object, key)));
            }
        })
        .map_err(super::without_value)?;
        let whole = if places.is_empty() { Value::Null } else { serde_json::from_str(json)? };
        let fields = places.into_iter().filter_map(|(object, key)| {
            let value = whole.pointer(&object)?.get(&key)?.clone();
            Some((object, key, value))
        });
        Ok((value, UnknownFields(fields.collect())))
    }

    pub(crate) fn add_to(self, json: Box<RawValue>) -> Box<RawValue> {
        if self.0.is_empty() {
            return json;
        }
        let Ok(mut whole) = serde_json::from_str::<Value>(json.get()) else { return json };
        for (object, key, value) in self.0 {
            if let Some(Value::Object(object)) = whole.pointer_mut(&object) {
                object.entry(key).or_insert(value);
            }
        }
        to_raw_value(&whole).unwrap_or(json)
    }
}

/// Returns `None` inside a list or an enum, where the next value may have something else in the same place.
fn pointer_to(path: &Path<'_>) -> Option<String> {
    match path {
        Path::Root => Some(String::new()),
        Path::Map { parent, key } => {
            Some(format!("{}/{}", pointer_to(parent)?, key.replace('~', "~0").replace('/', "~1")))
        }
        Path::Some { parent } | Path::NewtypeStruct { parent } => pointer_to(parent),
        Path::Seq { .. } | Path::NewtypeVariant { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_are_kept_but_not_the_old_name_of_a_known_one() {
        #[derive(Serialize, Deserialize)]
        struct State {
            #[serde(alias = "n")]
            month: u8,
            plan: Option<Box<State>>,
        }
        let stored = r#"{"n":1,"credit":500,"plan":{"month":7,"seats":3}}"#;
        let (state, unknown) = UnknownFields::read::<State>(stored).unwrap();
        let next = unknown.add_to(to_raw_value(&State { month: 2, ..state }).unwrap());
        let expected = json!({"month": 2, "credit": 500, "plan": {"month": 7, "plan": null, "seats": 3}});
        assert_eq!(serde_json::from_str::<Value>(next.get()).unwrap(), expected);
    }
}
