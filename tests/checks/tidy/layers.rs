//! Checks that a module of `core`, of the server or of the store imports only from the modules below it. The
//! order is that of the code map in `ARCHITECTURE.md`.

use crate::exceptions::except;
use crate::lexer::{code, without_tests};
use crate::report;
use crate::tree::{files, root};

/// The files that may name any module: the roots of the crates.
const EXEMPT: [&str; 2] = ["lib", "main"];

/// Returns the modules that the code map lists for a crate, from top to bottom.
fn layers(folder: &str) -> Vec<String> {
    let page = std::fs::read_to_string(root().join("ARCHITECTURE.md")).expect("the page exists");
    let from_heading = page.lines().skip_while(|line| !line.starts_with(&format!("{folder}/ ")));
    let entries = from_heading.skip(1).map_while(|line| line.strip_prefix("  ")?.split(' ').next());
    // The other lines continue a description.
    entries
        .filter_map(|entry| entry.strip_suffix('/').or(entry.strip_suffix(".rs")))
        .map(str::to_owned)
        .collect()
}

/// Returns the first segment of each path that starts with `prefix`, also of those in a group in braces.
fn names_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let name = |text: &'a str| text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
    let mut names = Vec::new();
    for (at, _) in code.match_indices(prefix) {
        let rest = &code[at + prefix.len()..];
        names.extend(name(rest));
        let mut depth = 0;
        for (at, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (..=0, _) => break,
                (1, '{' | ',') => names.extend(name(&rest[at + 1..])),
                _ => {}
            }
        }
    }
    names
}

/// Returns the layers above its own that a file uses. `path` is relative to `src`. A module that is not in
/// `layers` is below all of them.
fn upward_imports(layers: &[String], path: &str, text: &str) -> Vec<String> {
    let module = path.split(['/', '.']).next().unwrap_or_default();
    let above = &layers[..layers.iter().position(|layer| layer == module).unwrap_or(layers.len())];
    let code = code(text);
    let mut used = names_after(&code, "crate::");
    // Attributes of serde give their paths as strings.
    used.extend(names_after(text, "with = \"crate::"));
    // In a module of tests, `super` means the file itself.
    used.extend(names_after(without_tests(&code), &"super::".repeat(path.split('/').count())));
    above.iter().filter(|layer| used.contains(&layer.as_str())).cloned().collect()
}

#[test]
fn no_folder_imports_from_one_above_it() {
    let mut findings = Vec::new();
    for folder in ["scheduler", "scheduler/broker", "scheduler/store"] {
        let layers = layers(folder);
        for file in files(&[".rs"]) {
            let Some(path) = file.path.strip_prefix(&format!("{folder}/src/")) else { continue };
            if let Some((top, _)) = path.split_once('/')
                && !layers.iter().any(|layer| layer == top)
            {
                findings.push(format!("{}: the code map does not list {top}/", file.path));
            } else if !EXEMPT.contains(&path.trim_end_matches(".rs")) {
                let upward = upward_imports(&layers, path, &file.text);
                findings.extend(upward.iter().map(|layer| format!("{} uses {layer}", file.path)));
            }
        }
    }
    report("a folder uses only those below it in the code map of ARCHITECTURE.md", &findings);
}

/// Unlike those of the server, all top-level files of `core` are in the map. Tests are exempt, because they
/// need the engine to build their data and to check their results.
#[test]
fn no_module_of_core_imports_from_one_above_it() {
    let (mut upward, mut findings) = (Vec::new(), Vec::new());
    for folder in ["core", "core/protocol"] {
        let layers = layers(folder);
        for file in files(&[".rs"]) {
            let Some(path) = file.path.strip_prefix(&format!("{folder}/src/")) else { continue };
            let module = path.split(['/', '.']).next().unwrap_or_default();
            if EXEMPT.contains(&module) || path.ends_with("_test.rs") || path.contains("/tests") {
                continue;
            }
            if !layers.iter().any(|layer| layer == module) {
                findings.push(format!("{}: the code map does not list {module}", file.path));
                continue;
            }
            for layer in upward_imports(&layers, path, without_tests(&file.text)) {
                upward.push((format!("{} uses {layer}", file.path), "it is above".to_owned()));
            }
        }
        let missing = layers.iter().filter(|layer| !root().join(format!("{folder}/src/{layer}.rs")).exists());
        findings.extend(missing.map(|layer| format!("the code map lists {layer}, which does not exist")));
    }
    findings.extend(except("upward import", upward));
    report("a module of core uses only those below it in the code map of ARCHITECTURE.md", &findings);
}

#[test]
fn upward_import_is_found_in_every_form() {
    let layers = ["top", "middle", "bottom"].map(str::to_owned);
    let upward = |path, text| upward_imports(&layers, path, text);
    for text in [
        "use crate::top::Thing;",
        "use crate::{bottom::{a, b}, top};",
        "fn f() { crate::top::g() }",
        "use super::super::top;",
        "#[serde(deserialize_with = \"crate::top::read\")]",
    ] {
        assert_eq!(upward("middle/part.rs", text), ["top"], "{text}");
    }
    assert_eq!(upward("helper.rs", "use super::bottom;"), ["bottom"]);
    for text in ["use crate::{bottom::{a, top}, middle};", "use super::top;", "// crate::top"] {
        assert!(upward("middle/part.rs", text).is_empty(), "{text}");
    }
}
