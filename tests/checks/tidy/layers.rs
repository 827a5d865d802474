//! Checks that a module of `core`, of the server or of the store imports only from the modules below it. The
//! order is that of the code map in `ARCHITECTURE.md`. The ports have no such order, but must have no cycle.

use std::collections::{BTreeMap, BTreeSet};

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

/// Returns the top-level module of a file. `path` is relative to `src`.
fn module_of(path: &str) -> &str {
    path.split(['/', '.']).next().unwrap_or_default().trim_end_matches("_test")
}

/// Returns the names that a file takes from the root of its crate. `path` is relative to `src`.
fn names_from_root(path: &str, text: &str) -> BTreeSet<String> {
    let (code, depth) = (code(text), path.split('/').count());
    let mut used = names_after(&code, "crate::");
    // Attributes of serde give their paths as strings.
    used.extend(names_after(text, "with = \"crate::"));
    // In a module of tests, `super` means the file itself.
    used.extend(names_after(without_tests(&code), &"super::".repeat(depth)));
    used.extend(names_after(&code, &"super::".repeat(depth + 1)));
    used.into_iter().map(str::to_owned).collect()
}

/// Returns the layers above its own that a file uses. `path` is relative to `src`. A module that is not in
/// `layers` is below all of them.
fn upward_imports(layers: &[String], path: &str, text: &str) -> Vec<String> {
    let above = &layers[..layers.iter().position(|layer| layer == module_of(path)).unwrap_or(layers.len())];
    let used = names_from_root(path, text);
    above.iter().filter(|layer| used.contains(*layer)).cloned().collect()
}

/// Returns the imports between top-level modules that are part of a cycle. `sources` are the files of a
/// crate, with their paths relative to `src`. A name that `lib.rs` imports counts for the module that has it.
fn imports_in_cycles(sources: &[(&str, &str)]) -> Vec<String> {
    let root = code(sources.iter().find(|(path, _)| *path == "lib.rs").map_or("", |(_, text)| text));
    let mut origins = BTreeMap::new();
    for (_, path) in root.split(';').filter_map(|statement| statement.rsplit_once("use ")) {
        let words = path.split(|c: char| !c.is_alphanumeric() && c != '_');
        let mut words = words.filter(|word| !["", "self", "crate"].contains(word));
        let module = words.next().unwrap_or_default();
        origins.extend(words.map(|name| (name, module)));
    }
    let modules: BTreeSet<&str> = sources.iter().map(|(path, _)| module_of(path)).collect();
    let mut imports = BTreeSet::new();
    for (path, text) in sources.iter().filter(|(path, _)| !EXEMPT.contains(&module_of(path))) {
        for name in names_from_root(path, text) {
            let used = modules.get(name.as_str()).or(origins.get(name.as_str()));
            imports
                .extend(used.filter(|used| **used != module_of(path)).map(|used| (module_of(path), *used)));
        }
    }
    let leads_back = |(from, to): &&(&str, &str)| {
        let (mut reached, mut open) = (BTreeSet::new(), vec![*to]);
        while let Some(module) = open.pop() {
            let next = imports.iter().filter(|(user, used)| *user == module && reached.insert(*used));
            open.extend(next.map(|(_, used)| *used));
        }
        reached.contains(from)
    };
    imports.iter().filter(leads_back).map(|(from, to)| format!("{from} uses {to}")).collect()
}

#[test]
fn top_level_modules_of_the_server_have_no_cycle() {
    let (files, mut findings) = (files(&[".rs"]), Vec::new());
    for folder in ["scheduler", "scheduler/amqp", "scheduler/faktory", "scheduler/broker"] {
        let prefix = format!("{folder}/src/");
        let sources: Vec<_> = files
            .iter()
            .filter_map(|file| Some((file.path.strip_prefix(&prefix)?, file.text.as_str())))
            .collect();
        assert!(!sources.is_empty(), "{folder} has no files");
        findings.extend(imports_in_cycles(&sources).iter().map(|import| format!("{folder}: {import}")));
    }
    report("the imports between the top-level modules of a crate have no cycle", &findings);
}

#[test]
fn cycle_is_found_also_through_the_root_of_the_crate() {
    let cycles = |text| {
        let root = ("lib.rs", "mod a;\npub use a::{Other, Thing};");
        imports_in_cycles(&[root, ("a.rs", "use crate::b;"), ("b/part.rs", "use crate::c;"), ("c.rs", text)])
    };
    for text in [
        "use crate::a::Thing;",
        "use crate::Thing;",
        "use super::Thing;",
        "#[cfg(test)]\nmod tests {\n    use super::super::a;\n}",
    ] {
        assert_eq!(cycles(text), ["a uses b", "b uses c", "c uses a"], "{text}");
    }
    assert!(cycles("use crate::LIMIT;").is_empty());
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
