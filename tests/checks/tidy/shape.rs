//! Checks that every module has a doc comment and that files and functions are short.

use crate::exceptions::except;
use crate::lexer::code;
use crate::report;
use crate::tree::files;

// The maximum number of lines in a file. Comment lines do not count, so that the limit is never a reason to
// shorten an explanation.
const FILE_LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 70;

#[test]
fn every_module_has_a_doc_comment() {
    let heads = files(&[".rs"]).into_iter().filter(|file| !file.text.starts_with("//!"));
    let findings = heads.map(|file| (file.path, "does not begin with //!".to_owned())).collect();
    report("every module must begin with a doc comment", &except("head", findings));
}

#[test]
fn source_files_do_not_exceed_the_line_limit() {
    let long = files(&[".rs"]).into_iter().filter_map(|file| {
        let lines = without_comment_lines(&file.text).lines().count();
        (lines > FILE_LINES_MAX).then(|| (file.path, format!("{lines} lines")))
    });
    report("a file has at most 600 lines", &except("file length", long.collect()));
}

#[test]
fn functions_do_not_exceed_the_line_limit() {
    let mut findings = Vec::new();
    for file in files(&[".rs"]) {
        for (name, lines) in functions(&code(&without_comment_lines(&file.text))) {
            if lines > FUNCTION_LINES_MAX {
                findings.push((file.path.clone(), format!("fn {name} has {lines} lines")));
            }
        }
    }
    report("a function has at most 70 lines", &except("function length", findings));
}

#[test]
fn folders_below_src_have_at_most_30_files() {
    let mut counts = std::collections::BTreeMap::<String, usize>::new();
    for file in files(&[".rs"]).into_iter().filter(|file| file.path.contains("/src/")) {
        *counts.entry(file.path.rsplit_once('/').unwrap().0.to_owned()).or_default() += 1;
    }
    // The top level of a crate is exempt, because its modules are public paths or layers of the code map.
    counts.retain(|folder, count| *count > 30 && !folder.ends_with("/src"));
    report("group the files of a folder by subject", &Vec::from_iter(counts.into_keys()));
}

fn without_comment_lines(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}

/// Returns the name and line count of every function that has a body.
fn functions(code: &str) -> Vec<(String, usize)> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("fn ") {
        let starts_word = !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let name: String = code[at + 3..].chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        if !starts_word || name.is_empty() {
            continue;
        }
        if let Some(body) = body(&code[at..]) {
            let lines = code[at..at + body].lines().count();
            found.push((name, lines));
        }
    }
    found
}

/// Returns the length in bytes of the function at the start of `code`, or `None` if it has no body.
fn body(code: &str) -> Option<usize> {
    let (mut round, mut curly) = (0_i32, 0_i32);
    for (at, c) in code.char_indices() {
        match c {
            '(' | '[' => round += 1,
            ')' | ']' => round -= 1,
            ';' if round == 0 && curly == 0 => return None,
            '{' => curly += 1,
            '}' => {
                curly -= 1;
                if curly == 0 && round == 0 {
                    return Some(at + 1);
                }
            }
            _ => {}
        }
    }
    None
}

#[test]
fn function_scanner_returns_the_name_and_line_count_of_each_function() {
    let code = "trait T { fn none(&self); }\nfn one() -> [u8; 2] {\n    if a { b }\n}\nimpl X { fn two(f: fn(u8)) {} }\n";
    let found = functions(code);
    assert_eq!(found, [("one".to_owned(), 3), ("two".to_owned(), 1)]);
}
