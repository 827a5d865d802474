//! Collects the names that exist in the program: commands, flags, settings, metrics and messages.

use std::collections::{BTreeMap, BTreeSet};

use windlass_scheduler::config::FIELDS;

use crate::deploy::files::{self, Source};

/// The names that exist in the program.
pub(crate) struct Known {
    /// The flags of each command, keyed by its full name, such as `windlass job list`.
    commands: BTreeMap<String, BTreeSet<String>>,
    /// Metrics, environment variables, and configuration keys in the form `key NAME`.
    names: BTreeSet<String>,
    /// The text of each source file, with multi-line string literals joined into one line.
    texts: Vec<String>,
}

impl Known {
    pub(crate) fn gather() -> Known {
        let sources = files::sources();
        let mut names: BTreeSet<String> = FIELDS.iter().map(|field| format!("key {}", field.key)).collect();
        names.extend(FIELDS.iter().map(windlass_scheduler::config::Field::env));
        for source in &sources {
            names.extend(literals(&source.text, "WINDLASS_"));
            if writes_metrics(source) {
                names.extend(literals(&source.text, "windlass_"));
            }
            if source.text.contains("\"histogram\"") {
                let metrics = literals(&source.text, "windlass_").into_iter();
                let histograms = metrics.filter(|name| name.ends_with("_seconds"));
                names.extend(histograms.map(|name| format!("{name}_bucket")));
            }
        }
        let texts = sources.iter().map(|source| joined(&source.text)).collect();
        Known { commands: commands(), names, texts }
    }

    /// Returns whether the program has this name. A name is a command with an optional flag
    /// (`windlass job list --json`), a `--flag` of any command, a configuration key written as `key NAME`, a
    /// metric or an environment variable.
    pub(crate) fn has(&self, name: &str) -> bool {
        if let Some((command, flag)) = name.split_once(" --") {
            let flags = self.commands.get(command);
            return flags.is_some_and(|flags| flags.contains(&format!("--{flag}")));
        }
        if name.starts_with("--") {
            return self.commands.values().any(|flags| flags.contains(name));
        }
        self.commands.contains_key(name) || self.names.contains(name)
    }

    /// Whether the command needs a subcommand.
    pub(crate) fn needs_subcommand(&self, command: &str) -> bool {
        let verbs = format!("{command} ");
        self.commands.keys().any(|other| other.starts_with(&verbs))
    }

    /// Returns whether the program's source contains this text.
    pub(crate) fn has_text(&self, text: &str) -> bool {
        self.texts.iter().any(|source| source.contains(text))
    }
}

/// Every command with its flags, including global ones.
fn commands() -> BTreeMap<String, BTreeSet<String>> {
    let mut root = windlass_scheduler::cli::command();
    root.build();
    let mut found = BTreeMap::new();
    let mut open = vec![("windlass".to_owned(), root)];
    while let Some((path, command)) = open.pop() {
        for verb in command.get_subcommands() {
            for name in std::iter::once(verb.get_name()).chain(verb.get_visible_aliases()) {
                open.push((format!("{path} {name}"), verb.clone()));
            }
        }
        let flags = command.get_arguments().filter_map(|flag| flag.get_long());
        found.insert(path, flags.map(|flag| format!("--{flag}")).collect());
    }
    found
}

/// Returns whether a source file exports metrics, which is the case if it mentions metric types.
fn writes_metrics(source: &Source) -> bool {
    ["# TYPE", "\"gauge\"", "\"counter\""].iter().any(|sign| source.text.contains(sign))
}

/// Returns the string literals in `text` that start with `beginning`.
fn literals(text: &str, beginning: &str) -> Vec<String> {
    let open = format!("\"{beginning}");
    let rest = text.split(&open).skip(1).filter_map(|rest| rest.split('"').next());
    rest.map(|rest| format!("{beginning}{rest}")).collect()
}

/// Joins string literals that continue on the next line.
fn joined(text: &str) -> String {
    let mut lines = text.split("\\\n");
    let mut out = lines.next().unwrap_or_default().to_owned();
    lines.for_each(|line| out.push_str(line.trim_start()));
    out
}

#[test]
fn name_index_contains_real_commands_flags_and_metrics_but_no_others() {
    let known = Known::gather();
    for there in [
        "windlass",
        "windlass server --memory",
        "windlass token create --role",
        "windlass job list --server",
        "windlass jobs list",
        "--shell",
        "windlass_oldest_wait_seconds",
        "windlass_job_wait_seconds_bucket",
        "WINDLASS_MEMORY",
        "WINDLASS_ACCESS_TOKEN_FILE",
        "key data_dir",
    ] {
        assert!(known.has(there), "{there}");
    }
    for absent in [
        "windlass serve",
        "windlass server --shell",
        "--no-such-flag",
        // This name looks like a metric, but it is a cookie.
        "windlass_session",
        "windlass_oldest_wait",
        "windlass_oldest_wait_seconds_bucket",
        "WINDLASS_NOTHING",
        "key nothing",
    ] {
        assert!(!known.has(absent), "{absent}");
    }
    assert!(
        known.has_text("run `windlass token create NAME --role admin` and start again"),
        "a string literal that spans lines is found"
    );
    assert!(
        !known
            .has_text("text that nobody says, in these words at least, anywhere".split(',').next().unwrap())
    );
}
