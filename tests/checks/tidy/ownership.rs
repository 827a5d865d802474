//! Checks that the largest types do not grow. Every file with an `impl` block of such a type can change all
//! of its fields, so new state and new methods belong in one of its parts.

use crate::lexer::{code, without_tests};
use crate::report;
use crate::tree::files;

/// Each type, the path with which its files begin, and its numbers of fields and methods. The numbers may
/// only be lowered.
const LARGE_TYPES: &[(&str, &str, usize, usize)] =
    &[("Queue", "core/src/queue", 35, 319), ("DispatcherParts", "scheduler/broker/src", 21, 127)];

#[test]
fn large_types_gain_no_fields_or_methods() {
    let (sources, mut findings) = (files(&[".rs"]), Vec::new());
    for &(name, folder, fields_max, methods_max) in LARGE_TYPES {
        let own = sources.iter().filter(|file| file.path.starts_with(folder) && !is_test(&file.path));
        let code: String = own.map(|file| without_tests(&code(&file.text)).to_owned()).collect();
        let counts =
            [("fields", fields(&code, name), fields_max), ("methods", methods(&code, name), methods_max)];
        for (members, count, max) in counts.into_iter().filter(|(_, count, max)| count != max) {
            let advice = match count > max {
                true => "move the new ones to the part that they use",
                false => "lower the number in tests/checks/tidy/ownership.rs",
            };
            findings.push(format!("{name} has {count} {members} instead of {max}; {advice}"));
        }
    }
    report("the numbers of fields and methods of a large type may only fall", &findings);
}

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs") || path.ends_with("_test.rs")
}

/// Counts the fields of the struct `name`.
fn fields(code: &str, name: &str) -> usize {
    blocks(code, "struct", name).replace("::", "").matches(':').count()
}

/// Counts the functions in all `impl` blocks of the type `name`, except those that implement a trait.
fn methods(code: &str, name: &str) -> usize {
    blocks(code, "impl", name).split_whitespace().filter(|word| *word == "fn").count()
}

/// Returns the text of all blocks that begin with `keyword name {`, without the contents of the brackets
/// inside them. The name may have a path, but no generic parameters.
fn blocks(code: &str, keyword: &str, name: &str) -> String {
    let mut text = String::new();
    for (at, _) in code.match_indices('{') {
        let mut words = code[..at].split_whitespace().rev();
        if words.next().and_then(|path| path.rsplit("::").next()) != Some(name)
            || words.next() != Some(keyword)
        {
            continue;
        }
        let mut depth = 1;
        for c in code[at + 1..].chars() {
            if depth == 1 {
                text.push(c);
            }
            match c {
                '{' | '(' | '[' => depth += 1,
                '}' | ')' | ']' if depth == 1 => break,
                '}' | ')' | ']' => depth -= 1,
                _ => {}
            }
        }
    }
    text
}

#[test]
fn member_scanner_counts_only_the_fields_and_inherent_methods_of_the_named_type() {
    let code = "
        pub struct Big { pub(super) a: std::vec::Vec<(u8, u8)>, b: fn(x: u8) }
        struct NotBig { c: u8 }
        impl Big { fn new() -> Big { fn nested() {} Big { a, b: f } } pub async fn get() -> fn(u8) {} }
        impl super::Big { const N: u8 = 1; pub(crate) const fn other(&self) {} }
        impl NotBig { fn no() {} }
        impl Drop for Big { fn drop(&mut self) {} }";
    assert_eq!((fields(code, "Big"), methods(code, "Big")), (2, 3));
}
