//! Checks the documentation: links resolve, commands exist, and the table of state transitions matches the
//! code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use windlass_core::job::{JobState, TRANSITIONS};
use windlass_tests::process::binary;

use crate::exceptions::except;
use crate::report;
use crate::tree::{Source, files, root};

#[test]
fn links_in_documents_resolve() {
    let mut findings = Vec::new();
    for file in files(&[".md"]) {
        for target in targets(&file.text) {
            if let Err(problem) = check_link(&file, &target) {
                findings.push(format!("{}: {target}: {problem}", file.path));
            }
        }
    }
    report("links in documents must resolve", &findings);
}

/// Messages, the dashboard, comments and templates name pages as `docs/PAGE.md`, optionally followed by a
/// heading in double quotes.
#[test]
fn pages_that_other_files_name_exist() {
    let mut findings = Vec::new();
    for file in files(&[".rs", ".toml", ".html", ".py", ".ts", ".yml", ".yaml", ".service", "Dockerfile"]) {
        for rest in file.text.split("docs/").skip(1) {
            let is_name =
                |name: &&str| name.chars().all(|c| c.is_ascii_lowercase() || "-/0123456789".contains(c));
            let Some((name, rest)) = rest.split_once(".md").filter(|(name, _)| is_name(name)) else {
                continue;
            };
            let quoted = rest.strip_prefix(',').map(|rest| rest.trim_start_matches([' ', '\n', '#']));
            let heading = quoted.and_then(|rest| rest.strip_prefix('"')?.split('"').next());
            let anchor =
                heading.filter(|it| it.starts_with(char::is_uppercase)).map(slug).unwrap_or_default();
            let from = Source { path: "README.md".to_owned(), text: String::new() };
            if let Err(problem) = check_link(&from, &format!("docs/{name}.md#{anchor}")) {
                findings.push(format!("{}: docs/{name}.md {anchor}: {problem}", file.path));
            }
        }
    }
    report("pages that files name must exist", &findings);
}

/// Returns the targets of `[text](target)` and of `src`, `srcset` and `href` attributes, outside code.
fn targets(text: &str) -> Vec<String> {
    let prose = without_code(text);
    let markdown = prose.split("](").skip(1).filter_map(|rest| rest.split([')', ' ', '\n']).next());
    let html = ["src=\"", "srcset=\"", "href=\""];
    let attributes =
        html.iter().flat_map(|key| prose.split(key).skip(1).filter_map(|rest| rest.split('"').next()));
    markdown.chain(attributes).map(str::to_owned).collect()
}

fn without_code(text: &str) -> String {
    let mut fenced = false;
    let mut out = String::new();
    // Only the site shows the links in comments, and its build checks them.
    for line in text.lines().filter(|line| !line.starts_with("<!--")) {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            // Splitting at backquotes alternates between prose and code. Keep only the prose.
            out.extend(line.split('`').step_by(2));
            out.push('\n');
        }
    }
    out
}

fn check_link(from: &Source, target: &str) -> Result<(), &'static str> {
    if target.contains("://") || target.starts_with("mailto:") {
        return Ok(());
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let folder = Path::new(&from.path).parent().unwrap_or(Path::new(""));
    let file = if path.is_empty() { root().join(&from.path) } else { root().join(folder).join(path) };
    if !file.exists() {
        return Err("no such file");
    }
    if anchor.is_empty() || !path.is_empty() && !path.ends_with(".md") {
        return Ok(());
    }
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    if headings(&text).iter().any(|heading| slug(heading) == anchor) {
        Ok(())
    } else {
        Err("no such heading")
    }
}

fn headings(text: &str) -> Vec<String> {
    let prose = without_code(&text.replace('`', ""));
    prose
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| line.trim_start_matches('#').trim().to_owned())
        .collect()
}

/// Returns the anchor that GitHub generates for a heading.
fn slug(heading: &str) -> String {
    let kept = heading.to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The table in `docs/reference/states.md` must list exactly the state transitions of `core::job`. The state
/// `held` is left out, because no job can reach it.
#[test]
fn documented_job_state_transitions_match_the_code() {
    let path = root().join("docs/reference/states.md");
    let text = std::fs::read_to_string(&path).expect("docs/reference/states.md");
    let code: BTreeSet<(String, String)> = TRANSITIONS
        .iter()
        .filter(|(from, to)| *from != JobState::Held && *to != JobState::Held)
        .map(|(from, to)| (from.name().to_owned(), to.name().to_owned()))
        .collect();
    let known = |name: &str| name.parse::<JobState>().is_ok();
    let listed: BTreeSet<(String, String)> = text
        .lines()
        .filter_map(|line| {
            let cells: Vec<&str> = line.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
            (cells.len() >= 5 && known(cells[1]) && known(cells[2]))
                .then(|| (cells[1].to_owned(), cells[2].to_owned()))
        })
        .collect();
    assert_eq!(listed, code, "the table of transitions in docs/reference/states.md differs from the code");
    for state in JobState::ALL {
        assert!(
            text.contains(&format!("| `{state}` |")),
            "docs/reference/states.md does not describe the state {state}"
        );
    }
}

/// Returns the `windlass` commands in the shell blocks of a document. `cargo run --` counts as `windlass`.
fn commands(text: &str) -> Vec<String> {
    let mut shell = false;
    let mut found = Vec::new();
    for line in text.lines() {
        if let Some(language) = line.trim().strip_prefix("```") {
            shell = matches!(language, "sh" | "bash" | "console");
        } else if shell {
            let line = line.trim().trim_start_matches("$ ").replace("cargo run --release", "cargo run");
            let line = line.replace("cargo run --", "windlass");
            let pipeline = line.split(" #").next().unwrap_or_default().split(" | ");
            found.extend(pipeline.filter(|it| it.starts_with("windlass ")).map(|it| it.trim().to_owned()));
        }
    }
    found
}

/// Every command in the documents must exist and accept the flags shown.
#[test]
fn cli_commands_and_flags_shown_in_the_docs_exist() {
    let (mut findings, mut helps) = (Vec::new(), BTreeMap::new());
    for file in files(&[".md"]) {
        for command in commands(&file.text) {
            if let Err(problem) = check_command(&command, &mut helps) {
                findings.push((file.path.clone(), format!("{command}: {problem}")));
            }
        }
    }
    report("commands in documents exist", &except("commands", findings));
}

/// Checks that the subcommand exists and that its `--help` output lists every flag of the command. `helps`
/// caches that output.
fn check_command(command: &str, helps: &mut BTreeMap<String, Option<String>>) -> Result<(), String> {
    let words: Vec<&str> = command.split_whitespace().skip(1).collect();
    let verbs: Vec<&str> =
        words.iter().copied().take_while(|word| word.chars().all(|c| c.is_ascii_lowercase())).collect();
    // An argument may look like a subcommand, so use the longest prefix that is a valid subcommand.
    let help = (1..=verbs.len()).rev().find_map(|count| {
        let run = || {
            let out = Command::new(binary()).args(&verbs[..count]).arg("--help").output().ok()?;
            out.status.success().then(|| String::from_utf8_lossy(&out.stdout).into_owned())
        };
        helps.entry(verbs[..count].join(" ")).or_insert_with(run).clone()
    });
    let help = help.ok_or_else(|| "there is no such command".to_owned())?;
    let flags = words.iter().filter(|word| word.starts_with("--") && word.len() > 2);
    let unknown = flags.map(|flag| flag.split('=').next().unwrap_or(flag)).find(|flag| !help.contains(flag));
    unknown.map_or(Ok(()), |flag| Err(format!("its help does not show {flag}")))
}

/// The dashboard translates server messages by matching their text, so a reworded message would appear
/// untranslated.
#[test]
fn every_server_message_that_the_dashboard_translates_exists_in_the_source() {
    let sources: String =
        files(&[".rs"]).iter().map(|file| normalise_placeholders(&file.text.replace("\\\n", "\n"))).collect();
    let catalogue = std::fs::read_to_string(root().join("dashboard/locales/en.toml")).expect("a catalogue");
    let said = catalogue
        .split_once("[said]")
        .expect("the catalogue has a [said] section")
        .1
        .split("\n[")
        .next()
        .unwrap_or_default();
    let sentences = said.lines().filter_map(|line| line.split_once(" = "));
    let gone = sentences
        .filter(|(_, text)| !sources.contains(normalise_placeholders(text.trim_matches('"')).as_str()));
    report(
        "every text in [said] must be a message of the server",
        &gone.map(|(key, _)| key.to_owned()).collect::<Vec<_>>(),
    );
}

/// Removes the names from format placeholders and collapses whitespace.
fn normalise_placeholders(text: &str) -> String {
    let is_name = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "_:?#.".contains(c));
    let mut parts = text.split('{');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest =
            part.split_once('}').filter(|(name, _)| is_name(name)).map(|(_, rest)| format!("}}{rest}"));
        out.push('{');
        out.push_str(rest.as_deref().unwrap_or(part));
    }
    out.split_whitespace().collect::<Vec<_>>().join(" ")
}
