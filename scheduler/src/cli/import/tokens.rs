//! Suggests the `token create` commands that replace RabbitMQ's users.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use windlass_core::access::QueuePattern;
use windlass_core::namespace::NamespaceName;
use windlass_core::shown::shell_word;

use super::definitions::{Definitions, Permission};

/// Returns shell commands and comments. `namespaces` has the namespace of each virtual host.
pub(super) fn commands(
    definitions: &Definitions,
    namespaces: &BTreeMap<String, NamespaceName>,
    has_token: bool,
) -> Vec<String> {
    if definitions.users.is_empty() && definitions.permissions.is_empty() {
        return Vec::new();
    }
    let mut lines = vec!["# Purging and deleting queues needs the role operator.".to_owned()];
    if !has_token {
        // The first token must be that of an admin. `set -C` protects it if the commands are run twice.
        lines.extend([
            "(umask 077; set -C; windlass token create admin --role admin --all-namespaces > admin.token)"
                .to_owned(),
            "export WINDLASS_ACCESS_TOKEN_FILE=$PWD/admin.token".to_owned(),
        ]);
    }
    let watchers = definitions.users.iter().filter(|user| {
        ["administrator", "monitoring", "management", "policymaker"].iter().any(|tag| user.has_tag(tag))
    });
    let watchers: BTreeSet<&str> = watchers.map(|user| user.name.as_str()).collect();
    for permission in &definitions.permissions {
        let Some(namespace) = namespaces.get(&permission.vhost) else { continue };
        let create = |suffix: &str, role: &str| {
            let name = permission.user.replace(|c: char| !c.is_alphanumeric() && !"_.@".contains(c), "_");
            // The admin's token has taken this name.
            let name =
                if name == "admin" && suffix.is_empty() { "admin-amqp".to_owned() } else { name + suffix };
            let place =
                if namespace.is_default() { String::new() } else { format!(" --namespace {namespace}") };
            format!("windlass token create {} --role {role}{place}", shell_word(&name))
        };
        lines.extend(command(permission, |role| create("", role)));
        if watchers.contains(permission.user.as_str()) {
            lines.push(create("-view", "viewer"));
        }
    }
    lines
}

/// Returns the command for a user's rights in one virtual host. It is a comment if no token has the same
/// rights.
fn command(permission: &Permission, create: impl Fn(&str) -> String) -> Option<String> {
    let is_granted = |expression: &&String| !matches!(expression.as_str(), "" | "^$");
    let Permission { configure, write, read, .. } = permission;
    let granted: Vec<&String> = [configure, write, read].into_iter().filter(is_granted).collect();
    let first = patterns(granted.first()?);
    let mut line = create(if is_granted(&read) { "worker" } else { "producer" });
    // Every role that consumes may also publish, and `amq.default` stands for publishing to any queue.
    let fits = |first: &Vec<String>| {
        is_granted(&write)
            && granted.iter().all(|other| patterns(other).as_ref() == Some(first))
            && first.iter().all(|name| !name.starts_with("amq.default"))
    };
    match first.filter(fits) {
        Some(patterns) => {
            patterns.iter().for_each(|pattern| _ = write!(line, " --queue {}", shell_word(pattern)));
            // RabbitMQ's right to read an exchange covers all its messages.
            if is_granted(&read) && !patterns.is_empty() {
                line.push_str(" --topic '#'");
            }
            let note = "unlike the user, this token can bind a temporary queue to its exchanges and read it";
            Some(if is_granted(&read) { line } else { format!("# {line}    # {note}") })
        }
        None => Some(format!(
            "# {line}    # check role and --queue against configure {configure:?}, write {write:?}, read {read:?}"
        )),
    }
}

/// Translates a regular expression for names or prefixes to queue patterns. An empty list allows all names.
/// Returns `None` for any other expression.
fn patterns(expression: &str) -> Option<Vec<String>> {
    let body = expression.strip_prefix('^').unwrap_or(expression);
    if matches!(body, ".*" | ".*$" | ".+" | ".+$") {
        return Some(Vec::new());
    }
    let body = expression.strip_prefix('^')?;
    let (names, end) = match body.strip_prefix('(') {
        Some(group) => group.split_once(')').map(|(names, end)| (names.split('|').collect(), end))?,
        None => (vec![body], ""),
    };
    let translate = |name: &str| {
        let whole = format!("{name}{end}");
        let prefix = whole.strip_suffix(".*$").or_else(|| whole.strip_suffix(".*"));
        let (literal, star) = match (prefix, whole.strip_suffix('$')) {
            (None, Some(exact)) => (exact, ""),
            (prefix, _) => (prefix.unwrap_or(&whole), "*"),
        };
        let literal = literal.replace("\\.", ".").replace("\\-", "-");
        let pattern = format!("{literal}{star}");
        let is_literal = !literal.contains(|c| r"\^$|()[]{}*+?".contains(c));
        (is_literal && pattern.parse::<QueuePattern>().is_ok()).then_some(pattern)
    };
    names.into_iter().map(translate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_for_names_and_prefixes_become_queue_patterns() {
        for (expression, expected) in [
            (".*", ""),
            (r"^shop\..*", "shop.*"),
            ("^shop", "shop*"),
            ("^mail$", "mail"),
            (r"^(a|b)-.*$", "a-* b-*"),
            (r"^(amq\.gen.*|mail)$", "amq.gen* mail"),
        ] {
            assert_eq!(patterns(expression).unwrap().join(" "), expected, "{expression}");
        }
        for other in ["mail", "^a|b", "^[ab]$", "^(?!a)", r"^a\d+", r"^a\.*"] {
            assert_eq!(patterns(other), None, "{other}");
        }
    }

    #[test]
    fn token_with_other_rights_than_the_user_had_is_only_a_comment() {
        let line = |configure: &str, write: &str, read: &str| {
            let [user, vhost, configure, write, read] = ["u", "/", configure, write, read].map(str::to_owned);
            command(&Permission { user, vhost, configure, write, read }, str::to_owned)
        };
        assert_eq!(line("", "^$", ""), None);
        assert_eq!(line("", "^a", "^a").unwrap(), "worker --queue 'a*' --topic '#'");
        assert!(line("", "^a", "").unwrap().starts_with("# producer --queue 'a*'    # unlike the user"));
        for [configure, write, read] in [[".*", ".*", "^a"], ["", "", ".*"], ["", r"^amq\.default$", ""]] {
            assert!(line(configure, write, read).unwrap().starts_with("# "), "{write} {read}");
        }
    }
}
