//! Finds the policy of a queue or exchange as RabbitMQ does, and expresses it as arguments.

use std::cell::Cell;

use fancy_regex::Regex;
use serde_json::Value;
use windlass_core::limits;

use super::definitions::{Arguments, Definitions, Policy};
use crate::amqp::age_ms;

const ALTERNATE: &str = "alternate-exchange";
const MAX_AGE: &str = "max-age";
const DELIVERY_LIMIT: &str = "delivery-limit";
/// The keys for which the lowest value of the queue's arguments and its policies applies.
const LIMITS: [&str; 5] = ["message-ttl", "expires", "max-length", "max-length-bytes", DELIVERY_LIMIT];
/// The keys for which the queue's argument goes before its policy.
const DEFAULTS: [&str; 3] = ["dead-letter-exchange", "dead-letter-routing-key", "overflow"];
/// The highest delivery limit that a queue can have.
const DELIVERY_LIMIT_MAX: i64 = limits::ATTEMPT_HISTORY_MAX as i64 - 1;
/// The values of `apply-to`.
const TARGETS: [&str; 6] = ["all", "exchanges", "queues", "classic_queues", "quorum_queues", "streams"];

/// A checked policy.
struct Prepared {
    pattern: Regex,
    policy: Policy,
    is_used: Cell<bool>,
}

/// The policies of a virtual host, each list with the highest priority first.
pub(super) struct Policies {
    ordinary: Vec<Prepared>,
    of_operator: Vec<Prepared>,
}

impl Policies {
    /// Collects the policies of a virtual host, and adds to `notes` what cannot be carried over.
    ///
    /// # Errors
    /// Names a policy that cannot be read. Without it, queues would get other policies or lose their limits.
    pub(super) fn of(
        definitions: &Definitions,
        host: &str,
        notes: &mut Vec<String>,
    ) -> Result<Policies, String> {
        let mut of_operator = Vec::new();
        for found in definitions.parameters.iter().filter(|it| it.vhost == host && it.is_operator_policy()) {
            let policy = serde_json::from_value(found.value.clone());
            let policy: Policy = policy.map_err(|error| format!("policy {:?}: {error}", found.name))?;
            of_operator.push(Policy { name: found.name.clone(), ..policy });
        }
        let ordinary = definitions.policies.iter().filter(|policy| policy.vhost == host).cloned().collect();
        Ok(Policies { ordinary: prepare(ordinary, notes)?, of_operator: prepare(of_operator, notes)? })
    }

    /// Adds the notes about where the policies apply. Call it after all objects have been looked up.
    pub(super) fn note_use(&self, notes: &mut Vec<String>) {
        let all = || self.ordinary.iter().chain(&self.of_operator);
        for unused in all().filter(|it| !it.is_used.get()) {
            notes.push(format!(
                "policy {:?}: applies to no queue or exchange of the file",
                unused.policy.name
            ));
        }
        if all().next().is_some() {
            notes.push("policies apply only to the queues and exchanges that the file lists".to_owned());
        }
    }

    /// Returns the arguments that the policies give to an exchange.
    pub(super) fn for_exchange(&self, name: &str) -> Arguments {
        let alternate =
            find(&self.ordinary, name, &["exchanges"], &[]).and_then(|policy| policy.get(ALTERNATE));
        alternate.map(|name| (ALTERNATE.to_owned(), name.clone())).into_iter().collect()
    }

    /// Returns the arguments in which the policies make a queue differ from its own `arguments`.
    pub(super) fn for_queue(&self, name: &str, kind: &str, arguments: &Arguments) -> Arguments {
        let own_target = if kind == "stream" { "streams".to_owned() } else { format!("{kind}_queues") };
        let targets = ["queues", &own_target];
        let found = [&self.ordinary, &self.of_operator]
            .map(|policies| find(policies, name, &targets, unsupported_keys(kind)));
        let values =
            |key: &'static str| found.into_iter().flatten().filter_map(move |policy| policy.get(key));
        let mut changed = Arguments::new();

        for key in LIMITS.into_iter().chain([MAX_AGE]) {
            let own = arguments.get(&format!("x-{key}"));
            // A negative delivery limit means that there is none.
            let rank =
                |value: &&Value| value.as_u64().or_else(|| age_ms(value.as_str()?)).unwrap_or(u64::MAX);
            // The policy of a stream goes before its argument, even if that is lower.
            let rival = own.filter(|_| kind != "stream");
            let lowest =
                rival.into_iter().chain(values(key)).min_by_key(rank).filter(|value| Some(*value) != own);
            changed.extend(lowest.map(|value| (format!("x-{key}"), value.clone())));
        }
        for key in DEFAULTS.into_iter().filter(|key| !arguments.contains_key(&format!("x-{key}"))) {
            changed.extend(values(key).next().map(|value| (format!("x-{key}"), value.clone())));
        }
        if ![arguments, &changed].iter().any(|all| all.contains_key("x-dead-letter-exchange")) {
            changed.remove("x-dead-letter-routing-key");
        }
        changed
    }
}

fn prepare(mut policies: Vec<Policy>, notes: &mut Vec<String>) -> Result<Vec<Prepared>, String> {
    policies.sort_by_key(|policy| std::cmp::Reverse(policy.priority));
    let mut prepared = Vec::new();
    for mut policy in policies {
        let about = |text: String| format!("policy {:?}: {text}", policy.name);
        let pattern = Regex::new(&policy.pattern)
            .map_err(|error| about(format!("its pattern cannot be read: {error}")))?;
        if policy.apply_to.as_deref().is_some_and(|to| !TARGETS.contains(&to)) {
            return Err(about(format!("apply-to must be one of {}", TARGETS.join(", "))));
        }
        let mut ignored = Vec::new();
        for (key, value) in &policy.definition {
            let is_text = key == ALTERNATE || key == MAX_AGE || DEFAULTS.contains(&key.as_str());
            match (is_text, LIMITS.contains(&key.as_str())) {
                (true, _) if !value.is_string() => return Err(about(format!("{key} must be a text"))),
                (_, true) if !value.is_i64() => return Err(about(format!("{key} must be a whole number"))),
                (false, false) => ignored.push(key.as_str()),
                _ => {}
            }
        }
        if !ignored.is_empty() {
            notes.push(about(format!("ignored: {}", ignored.join(", "))));
        }
        if let Some(limit) = policy.definition.get_mut(DELIVERY_LIMIT)
            && let Some(wanted) = limit.as_i64().filter(|wanted| !(-1..=DELIVERY_LIMIT_MAX).contains(wanted))
        {
            *limit = wanted.clamp(-1, DELIVERY_LIMIT_MAX).into();
            notes.push(about(format!("{DELIVERY_LIMIT} is {limit} instead of {wanted}")));
        }
        prepared.push(Prepared { pattern, policy, is_used: Cell::new(false) });
    }
    Ok(prepared)
}

/// Returns the keys that a type of queue does not support. RabbitMQ skips a policy that has one of them.
fn unsupported_keys(kind: &str) -> &'static [&'static str] {
    const SEGMENT: &str = "stream-max-segment-size-bytes";
    match kind {
        "stream" => &[
            "max-length",
            "message-ttl",
            "expires",
            "overflow",
            "dead-letter-exchange",
            "dead-letter-routing-key",
            "dead-letter-strategy",
            DELIVERY_LIMIT,
            "queue-mode",
        ],
        "quorum" => &[MAX_AGE, SEGMENT, "queue-mode"],
        _ => &[MAX_AGE, SEGMENT, DELIVERY_LIMIT, "dead-letter-strategy"],
    }
}

/// Returns the definition of the first policy that matches a name, applies to one of `targets` and has none
/// of the `unsupported` keys.
fn find<'a>(
    policies: &'a [Prepared],
    name: &str,
    targets: &[&str],
    unsupported: &[&str],
) -> Option<&'a Arguments> {
    let applies = |policy: &Policy| {
        policy.apply_to.as_deref().is_none_or(|to| to == "all" || targets.contains(&to))
            && !unsupported.iter().any(|key| policy.definition.contains_key(*key))
    };
    let found =
        policies.iter().find(|it| applies(&it.policy) && it.pattern.is_match(name).unwrap_or(false))?;
    found.is_used.set(true);
    Some(&found.policy.definition)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn applied(definitions: &Value, name: &str, kind: &str, arguments: Value) -> Value {
        let definitions = Definitions::parse(&definitions.to_string()).unwrap();
        let policies = Policies::of(&definitions, "/", &mut Vec::new()).unwrap();
        policies.for_queue(name, kind, &serde_json::from_value(arguments).unwrap()).into()
    }

    #[test]
    fn only_the_matching_policy_with_the_highest_priority_applies() {
        let definitions = json!({"policies": [
            {"pattern": "^(?!amq\\.)", "definition": {"max-length": 1}},
            {"pattern": "mail", "priority": 1, "definition": {"message-ttl": 2}},
            {"pattern": "mail", "priority": 2, "apply-to": "quorum_queues", "definition": {"delivery-limit": 99}},
            {"pattern": "", "priority": 3, "apply-to": "exchanges", "definition": {"expires": 4}},
        ]});
        let of = |name, kind| applied(&definitions, name, kind, json!({}));
        assert_eq!(of("amq.x", "classic"), json!({}));
        assert_eq!(of("other", "classic"), json!({"x-max-length": 1}));
        assert_eq!(of("eu.mail", "classic"), json!({"x-message-ttl": 2}));
        assert_eq!(of("eu.mail", "quorum"), json!({"x-delivery-limit": 49}));
    }

    #[test]
    fn policy_with_a_key_of_another_queue_type_is_skipped_and_that_of_a_stream_wins() {
        let definitions = json!({"policies": [
            {"pattern": "", "priority": 2, "definition": {"max-age": "1h", "max-length": 5}},
            {"pattern": "", "priority": 1, "definition": {"max-length-bytes": 500}},
        ]});
        let of = |kind| applied(&definitions, "q", kind, json!({"x-max-length-bytes": 100}));
        assert_eq!([of("stream"), of("classic")], [json!({"x-max-length-bytes": 500}), json!({})]);
    }

    #[test]
    fn lowest_limit_applies_and_other_arguments_go_before_the_policy() {
        let definition =
            json!({"max-length": 5, "message-ttl": 5, "expires": 5, "dead-letter-exchange": "p"});
        let operator = json!({"pattern": "", "definition": [["expires", 3]]});
        let definitions = json!({
            "policies": [{"pattern": "", "definition": definition}],
            "parameters": [{"component": "operator_policy", "name": "o", "value": operator}],
        });
        let arguments = json!({"x-max-length": 4, "x-message-ttl": 6, "x-dead-letter-exchange": "own"});
        assert_eq!(
            applied(&definitions, "q", "classic", arguments),
            json!({"x-message-ttl": 5, "x-expires": 3})
        );
    }
}
