//! Enforces the rules of `CONTRIBUTING.md` that a program can check. [`exceptions`] lists the exceptions,
//! each with its reason. An unused exception also fails the test.
//!
//! - [`dependencies`]: the allowed dependencies of each crate.
//! - [`layers`]: the order of the folders in the server and in the store, and the absence of cycles.
//! - [`shape`]: module comments, and the lengths of files and functions.
//! - [`ownership`]: the numbers of fields and methods of the largest types.
//! - [`banned`]: calls that lose messages, grow without bound or read the clock implicitly.
//! - [`documents`]: links, commands and tables in the documentation.
//! - [`wording`]: banned words and the width of comments.
//! - [`lexer`], [`tree`]: helpers that find and read the source files.

mod banned;
mod dependencies;
mod documents;
mod exceptions;
mod layers;
mod lexer;
mod ownership;
mod shape;
mod tree;
mod wording;

/// Fails the test with a list of all findings, if there are any.
fn report(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}:\n  {}\n", findings.join("\n  "));
}
