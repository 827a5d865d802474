//! Bans calls that lose messages, grow without bound or read the clock implicitly. Also bans file paths that
//! are specific to a developer's machine.

use crate::exceptions::except;
use crate::lexer::{code, without_tests};
use crate::report;
use crate::tree::files;

/// The identifiers and code fragments that are banned in all code, each with the reason.
const EVERYWHERE: &[(&str, &str)] = &[
    ("do_send", "ignores the mailbox bound and drops silently; use try_send or send"),
    ("unbounded", "every buffer must be bounded"),
    ("System::current", "panics outside an arbiter; pass a handle"),
    ("Arbiter::new", "all actors share one arbiter (docs/adr/0004)"),
    ("Arbiter::current", "panics outside an arbiter; pass a handle"),
    ("SyncArbiter", "all actors share one arbiter (docs/adr/0004)"),
    ("SystemService", "pass a handle instead of using global state"),
    ("static mut", "mutable global state is not allowed"),
    ("#[allow(", "use #[expect(lint, reason = \"…\")]"),
    ("todo!", "unfinished code is not allowed"),
    ("unimplemented!", "unfinished code is not allowed"),
];

/// Additional identifiers and code fragments that are banned in the core, which must be deterministic and
/// free of I/O.
const IN_CORE: &[(&str, &str)] = &[
    ("Instant", "pass the time as an argument"),
    ("SystemTime", "pass the time as an argument"),
    ("Utc::now", "pass the time as an argument"),
    ("Local::now", "pass the time as an argument"),
    ("upcoming", "reads the clock"),
    ("std::thread", "core starts no threads"),
    ("std::fs", "core does no input or output"),
    ("std::net", "core does no input or output"),
    ("std::process", "core does no input or output"),
    ("std::env", "core must not read the environment"),
    ("HashMap", "its iteration order is random; use BTreeMap"),
    ("HashSet", "its iteration order is random; use BTreeSet"),
    ("rand::", "pass a seed as an argument"),
    ("async fn", "core must be synchronous"),
    ("println!", "core does no input or output"),
    ("eprintln!", "core does no input or output"),
];

#[test]
fn source_code_contains_no_banned_calls() {
    check("code must not contain banned calls", EVERYWHERE, |path| !path.starts_with("tests/checks/tidy/"));
}

#[test]
fn core_has_no_io_clock_or_randomness() {
    check("the core must not use I/O, clocks or randomness", IN_CORE, |path| {
        path.starts_with("core/") && !path.ends_with("_test.rs")
    });
}

fn check(rule: &str, bans: &[(&str, &str)], applies: fn(&str) -> bool) {
    let sources: Vec<(String, String)> = files(&[".rs"])
        .into_iter()
        .filter(|file| applies(&file.path))
        .map(|file| (file.path, without_tests(&code(&file.text)).to_owned()))
        .collect();
    let mut findings = Vec::new();
    for (text, why) in bans {
        let hits = sources.iter().filter(|(_, code)| code.contains(text)).flat_map(|(path, code)| {
            let lines = code.lines().enumerate();
            lines
                .filter(|(_, line)| has_word(line, text))
                .map(|(at, _)| (path.clone(), format!("line {}: {text}: {why}", at + 1)))
        });
        findings.extend(except(text, hits.collect()));
    }
    report(rule, &findings);
}

/// Returns whether `line` contains `text`, other than as part of a longer identifier.
fn has_word(line: &str, text: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(text).any(|(at, _)| {
        let before = text.starts_with(part) && line[..at].ends_with(part);
        let after = text.ends_with(part) && line[at + text.len()..].starts_with(part);
        !before && !after
    })
}

/// No file may contain an absolute path of a developer's machine.
#[test]
fn no_file_contains_a_machine_specific_path() {
    let roots = ["work", "root", "tmp/w", "home/runner"].map(|name| format!("/{name}/"));
    let texts = files(&[
        ".rs", ".md", ".toml", ".yml", ".html", ".css", ".js", ".svg", "justfile", ".ci/run", ".ci/step",
        ".txt", ".json",
    ]);
    let named = texts.iter().filter(|file| file.path != "tests/checks/tidy/banned.rs").flat_map(|file| {
        let lines = file.text.lines().enumerate();
        let bad = lines.filter(|(_, line)| roots.iter().any(|root| line.contains(root)));
        bad.map(|(at, line)| (file.path.clone(), format!("line {}: {}", at + 1, line.trim())))
    });
    report("files must not contain machine-specific paths", &except("machine path", named.collect()));
}
