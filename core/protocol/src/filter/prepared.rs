//! Evaluates many filters for one job, as the bindings of an exchange do. Each part of the payload is parsed
//! or normalised once, when the first filter needs it.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::args::{json_of, leaf_holds};
use super::{Compare, Filter, Pattern, Test, normal};
use crate::job::payload_values::{VALUES_MAX, elements};
use crate::json::unescaped;
use crate::requests::JobView;
use crate::time::Timestamp;

/// A job with a cache of the payload parts that filters have already parsed.
pub struct PreparedJob<'a> {
    job: &'a JobView,
    /// The payload, if it is JSON.
    json: Option<&'a str>,
    /// Parsed JSON objects and lists, keyed by the memory address of their text in the payload.
    objects: RefCell<BTreeMap<usize, BTreeMap<String, &'a RawValue>>>,
    lists: RefCell<BTreeMap<usize, Vec<&'a str>>>,
    /// The payload as it was sent and with JSON escapes decoded, in NFC.
    texts: OnceCell<Vec<String>>,
    lowercase_texts: OnceCell<Vec<String>>,
    without_payload: OnceCell<JobView>,
}

impl<'a> PreparedJob<'a> {
    /// Prepares a job for several filters.
    pub fn new(job: &'a JobView) -> PreparedJob<'a> {
        PreparedJob {
            job,
            json: json_of(job),
            objects: RefCell::default(),
            lists: RefCell::default(),
            texts: OnceCell::new(),
            lowercase_texts: OnceCell::new(),
            without_payload: OnceCell::new(),
        }
    }

    /// Evaluates the filter like [`Filter::matches`]. The filter must be
    /// [applicable to messages](Filter::suits_messages).
    pub fn matches(&self, filter: &Filter) -> bool {
        filter.terms.iter().all(|term| self.holds(&term.test) != term.negated)
    }

    fn holds(&self, test: &Test) -> bool {
        // Message filters never depend on the current time, so any value will do.
        let now = Timestamp(0);
        match test {
            Test::Args(path, Compare::Equal, patterns) if path.is_empty() => {
                let texts = self.texts.get_or_init(|| self.payload_texts(str::to_owned));
                patterns.iter().any(|pattern| is_in_any(pattern, texts))
            }
            Test::Args(path, compare, patterns) => {
                let mut values: Vec<&str> = self.json.into_iter().collect();
                for part in path {
                    values = values
                        .into_iter()
                        .flat_map(|value| self.children(value, part))
                        .take(VALUES_MAX)
                        .collect();
                }
                values.iter().any(|value| leaf_holds(value, *compare, patterns))
            }
            Test::Anywhere(pattern) => {
                let rest = self.without_payload.get_or_init(|| {
                    let mut job = self.job.clone();
                    job.payload.data = Bytes::new();
                    job
                });
                let texts = self.lowercase_texts.get_or_init(|| self.payload_texts(str::to_lowercase));
                test.holds(rest, now) || is_in_any(&pattern.to_lowercase(), texts)
            }
            _ => test.holds(self.job, now),
        }
    }

    fn payload_texts(&self, convert: fn(&str) -> String) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.job.payload.data);
        let mut texts = vec![convert(&text)];
        if self.job.payload.is_json()
            && let Cow::Owned(decoded) = unescaped(&text)
        {
            texts.push(convert(&decoded));
        }
        texts.iter().map(|text| normal(text).into_owned()).collect()
    }

    /// Returns the values that one path segment selects in `value`. In a list the segment is applied to every
    /// element, unless it is an index.
    fn children(&self, value: &'a str, part: &str) -> Vec<&'a str> {
        if !value.starts_with('[') {
            return self.member(value, part).into_iter().collect();
        }
        let mut lists = self.lists.borrow_mut();
        let list = lists.entry(value.as_ptr().addr()).or_insert_with(|| elements(value));
        match part.parse::<usize>() {
            Ok(index) => list.get(index).copied().into_iter().collect(),
            Err(_) => list.iter().filter_map(|element| self.member(element, part)).collect(),
        }
    }

    fn member(&self, value: &'a str, key: &str) -> Option<&'a str> {
        if !value.starts_with('{') {
            return None;
        }
        let parse = || serde::Deserialize::deserialize(&mut serde_json::Deserializer::from_str(value));
        let mut objects = self.objects.borrow_mut();
        let members = objects.entry(value.as_ptr().addr()).or_insert_with(|| parse().unwrap_or_default());
        members.get(key).copied().map(|raw| raw.get().trim())
    }
}

fn is_in_any(pattern: &Pattern, texts: &[String]) -> bool {
    texts.iter().any(|text| super::matches::in_order(&pattern.pieces, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobSpec, Payload};
    use crate::requests::preview;

    const PAYLOAD: &str = r#" {"a":{"b":7},"list":[{"n":1},{"n":"Zw\u00f6lf"},[3]],"a2":1,"a2":2} "#;

    #[test]
    fn cached_payload_parsing_does_not_change_filter_results() {
        let filters = [
            "args.a.b:7",
            "args.a.b>7",
            "-args.a.c:*",
            "args.list.n:1",
            "args.list.1.n:Zwölf",
            "args.list.0.n:2",
            "args.list.2:3",
            "args.a2:1",
            "args.a2:2",
            "args:Zwölf",
            "args:zwölf",
            "ZWÖLF",
            "order",
            "missing",
            "kind:order args.a:*",
        ];
        for payload in [PAYLOAD, "[1]", "{broken", "null"] {
            let job = preview(JobSpec::new("order", Payload::json(payload)));
            let prepared = PreparedJob::new(&job);
            for text in filters {
                let filter = Filter::parse(text).unwrap();
                assert_eq!(
                    prepared.matches(&filter),
                    filter.matches(&job, Timestamp(0)),
                    "{text} on {payload}"
                );
            }
        }
    }

    #[test]
    fn each_payload_object_is_parsed_once_for_all_filters() {
        let job = preview(JobSpec::new("order", Payload::json(PAYLOAD)));
        let prepared = PreparedJob::new(&job);
        let matches = |number| prepared.matches(&Filter::parse(&format!("args.a.b:{number}")).unwrap());
        assert_eq!((0..100).filter(|number| matches(*number)).collect::<Vec<_>>(), [7]);
        assert_eq!(prepared.objects.borrow().len(), 2);
    }
}
