//! Finds the policy of a queue or exchange as RabbitMQ does, and expresses it as arguments.

use fancy_regex::Regex;
use serde_json::Value;
use windlass_core::limits;

use super::definitions::{Arguments, Definitions, Policy};

const ALTERNATE: &str = "alternate-exchange";
const DELIVERY_LIMIT: &str = "delivery-limit";
/// The keys for which the lowest value of the queue's arguments and its policies applies.
const LIMITS: [&str; 5] = ["message-ttl", "expires", "max-length", "max-length-bytes", DELIVERY_LIMIT];
/// The keys for which the queue's argument goes before its policy.
const DEFAULTS: [&str; 3] = ["dead-letter-exchange", "dead-letter-routing-key", "overflow"];
/// The highest delivery limit that a queue can have.
const DELIVERY_LIMIT_MAX: i64 = limits::ATTEMPT_HISTORY_MAX as i64 - 1;

/// The policies of a virtual host, each list with the highest priority first.
pub(super) struct Policies {
    ordinary: Vec<(Regex, Policy)>,
    of_operator: Vec<(Regex, Policy)>,
}

impl Policies {
    /// Collects the policies of a virtual host, and adds to `notes` what cannot be carried over.
    pub(super) fn of(definitions: &Definitions, host: &str, notes: &mut Vec<String>) -> Policies {
        let mut of_operator = Vec::new();
        for found in definitions.parameters.iter().filter(|it| it.vhost == host && it.is_operator_policy()) {
            match serde_json::from_value(found.value.clone()) {
                Ok(policy) => of_operator.push(Policy { name: found.name.clone(), ..policy }),
                Err(error) => notes.push(format!("policy {:?}: not applied: {error}", found.name)),
            }
        }
        let ordinary = definitions.policies.iter().filter(|policy| policy.vhost == host).cloned().collect();
        let policies =
            Policies { ordinary: prepare(ordinary, notes), of_operator: prepare(of_operator, notes) };
        if !policies.ordinary.is_empty() || !policies.of_operator.is_empty() {
            notes.push(
                "policies apply to the imported queues and exchanges, but not to later ones".to_owned(),
            );
        }
        policies
    }

    /// Returns the arguments that the policies give to an exchange.
    pub(super) fn for_exchange(&self, name: &str) -> Arguments {
        let alternate = find(&self.ordinary, name, &["exchanges"]).and_then(|policy| policy.get(ALTERNATE));
        alternate.map(|name| (ALTERNATE.to_owned(), name.clone())).into_iter().collect()
    }

    /// Returns the arguments in which the policies make a queue differ from its own `arguments`.
    pub(super) fn for_queue(&self, name: &str, kind: &str, arguments: &Arguments) -> Arguments {
        let targets = ["queues", &format!("{kind}_queues")];
        let found = [&self.ordinary, &self.of_operator].map(|policies| find(policies, name, &targets));
        let values =
            |key: &'static str| found.into_iter().flatten().filter_map(move |policy| policy.get(key));
        let mut changed = Arguments::new();
        for key in LIMITS.into_iter().filter(|key| *key != DELIVERY_LIMIT || kind == "quorum") {
            let own = arguments.get(&format!("x-{key}"));
            // A negative delivery limit means that there is none.
            let rank = |value: &&Value| value.as_i64().filter(|limit| *limit >= 0).unwrap_or(i64::MAX);
            let lowest =
                own.into_iter().chain(values(key)).min_by_key(rank).filter(|value| Some(*value) != own);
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

fn prepare(mut policies: Vec<Policy>, notes: &mut Vec<String>) -> Vec<(Regex, Policy)> {
    policies.sort_by_key(|policy| std::cmp::Reverse(policy.priority));
    let mut prepared = Vec::new();
    for mut policy in policies {
        let mut note = |text: String| notes.push(format!("policy {:?}: {text}", policy.name));
        let is_known = |key: &&str| *key == ALTERNATE || LIMITS.contains(key) || DEFAULTS.contains(key);
        let ignored: Vec<&str> =
            policy.definition.keys().map(String::as_str).filter(|key| !is_known(key)).collect();
        if !ignored.is_empty() {
            note(format!("{} has no effect", ignored.join(", ")));
        }
        if let Some(limit) = policy.definition.get_mut(DELIVERY_LIMIT)
            && let Some(wanted) = limit.as_i64().filter(|wanted| !(-1..=DELIVERY_LIMIT_MAX).contains(wanted))
        {
            *limit = wanted.clamp(-1, DELIVERY_LIMIT_MAX).into();
            note(format!("{DELIVERY_LIMIT} is {limit} instead of {wanted}"));
        }
        match Regex::new(&policy.pattern) {
            Ok(pattern) => prepared.push((pattern, policy)),
            Err(error) => note(format!("not applied, because its pattern cannot be read: {error}")),
        }
    }
    prepared
}

/// Returns the definition of the first policy that matches a name and applies to one of `targets`.
fn find<'a>(policies: &'a [(Regex, Policy)], name: &str, targets: &[&str]) -> Option<&'a Arguments> {
    let applies =
        |policy: &Policy| policy.apply_to.as_deref().is_none_or(|to| to == "all" || targets.contains(&to));
    let found =
        policies.iter().find(|(pattern, policy)| applies(policy) && pattern.is_match(name).unwrap_or(false));
    found.map(|(_, policy)| &policy.definition)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn applied(definitions: &Value, name: &str, kind: &str, arguments: Value) -> Value {
        let definitions = Definitions::parse(&definitions.to_string()).unwrap();
        let policies = Policies::of(&definitions, "/", &mut Vec::new());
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
