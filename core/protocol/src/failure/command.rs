//! Finds the line of a failed command's output that names the cause. It is often not the last one, because
//! interpreters end with stack frames, their version or a hint.

use super::{panic_message, python_error};

/// The prefixes of lines that name an error. A line also counts if its first word is the name of an error.
const ERROR_STARTS: [&str; 4] = ["Caused by: ", "[cause]: ", "Exception in thread ", "panic: "];
/// The prefixes of lines that programs print after the cause.
const TRAILERS: [&str; 12] = [
    "Node.js v",
    "(Use `node ",
    "npm error",
    "npm ERR!",
    "Try '",
    "Try \"",
    "Usage:",
    "usage:",
    "make: ***",
    "tar: Exiting with failure",
    "tar: Error is not recoverable",
    "rsync error:",
];
/// The words with which tools such as `cp` and `curl` report an error, in lower case.
const TOOL_ERROR_WORDS: [&str; 8] =
    ["cannot ", "could not ", "denied", "error", "failed", "no such ", "not found", "refused"];

/// Returns the line that names the cause, or an empty string if there is no output. The outputs must have no
/// colour codes.
pub fn cause_line<'a>(stderr: &'a str, stdout: &'a str) -> &'a str {
    // A script may print its error to stdout, and only a warning to stderr.
    let outputs = [stderr, stdout];
    let line = outputs.into_iter().find_map(error_line).or_else(|| outputs.into_iter().find_map(last_line));
    line.unwrap_or_default().trim()
}

fn error_line(output: &str) -> Option<&str> {
    let lines = Vec::from_iter(output.lines().filter(|line| !line.trim().is_empty()));
    // A chain of errors is printed with its root cause last, so search from the end.
    let named = || {
        (0..lines.len()).rev().find_map(|at| {
            let is_announced = at > 0 && announces_error(lines[at - 1]);
            (is_announced || names_error(lines[at])).then_some(lines[at])
        })
    };
    let tool_error = || lines.iter().copied().rfind(|line| may_name_cause(line) && is_tool_error(line));
    python_error(output).or_else(|| panic_message(output)).or_else(named).or_else(tool_error)
}

fn last_line(output: &str) -> Option<&str> {
    output.lines().rfind(|line| may_name_cause(line)).or(output.lines().rfind(|line| !line.trim().is_empty()))
}

fn may_name_cause(line: &str) -> bool {
    !line.starts_with(char::is_whitespace)
        && line.contains(char::is_alphanumeric)
        && !TRAILERS.iter().any(|start| line.starts_with(start))
}

/// Whether a tool reports an error in the usual form, as in `cp: cannot stat 'a'`.
fn is_tool_error(line: &str) -> bool {
    line.to_lowercase().split_once(": ").is_some_and(|(tool, text)| {
        !tool.contains(' ') && tool != "warning" && TOOL_ERROR_WORDS.iter().any(|word| text.contains(word))
    })
}

fn is_error_name(word: &str) -> bool {
    ["Error", "Exception", "Rejection", "ERROR", "FATAL"].iter().any(|end| word.ends_with(end))
}

fn names_error(line: &str) -> bool {
    let is_ruby =
        line.contains(":in ") && line.trim_end().ends_with(')') && !line.starts_with(char::is_whitespace);
    is_ruby
        || line.split([':', ' ', '\t']).next().is_some_and(is_error_name)
        || ERROR_STARTS.iter().any(|start| line.trim_start().starts_with(start))
        || ["Fatal error: ", "Parse error: "].iter().any(|php| line.contains(php))
}

/// Whether the next line has the message, as after these headings of Symfony, Laravel and Rake.
fn announces_error(line: &str) -> bool {
    let text = line.trim();
    text.starts_with("In ") && text.contains(".php line ")
        || line.starts_with(' ') && !text.contains(' ') && is_error_name(text)
        || matches!(text, "rake aborted!" | "rails aborted!" | "bin/rails aborted!")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In each output, `»` marks the line that is expected.
    #[test]
    fn cause_is_found_in_the_output_of_each_language() {
        for output in [
            "»",
            "one\n»two\n\n",
            "Traceback (most recent call last):\n  File \"a.py\"\n»shop.Order.DoesNotExist: 7\n[SQL: SELECT 1]",
            "[eval]:1\nthrow new Error('a')\n^\n\n»Error: token expired\nsince noon\n    at [eval]:1:7\n\nNode.js v20.2",
            "TypeError: fetch failed\n    at f (a.js:1:2) {\n»  [cause]: Error: refused\n      at g\n  }\n}\nNode.js v22",
            "[eval]:1\nthrow 'a'\n^\n»expired\n(Use `node --trace-uncaught ...` to show where)\n\nNode.js v20.2",
            "»Error [ERR_MODULE_NOT_FOUND]: no package\n    at f {\n  code: 'ERR'\n}\nnpm error code 1",
            "»PHP Fatal error:  Uncaught Exception: expired in a.php:3\nStack trace:\n#0 {main}\n  thrown in a.php",
            "\nIn Report.php line 12:\n     \n»  token expired  \n     \n\napp:report [--force]\n",
            "\n   Illuminate\\Database\\QueryException \n\n»  no table\n\n  at app/A.php:12\n  1   artisan:35\n",
            "»a.rb:3:in `send': token expired (RuntimeError)\n\tfrom a.rb:7:in `<main>'",
            "rake aborted!\n»token expired\n/app/a.rake:3:in `block'\nTasks: TOP => a\n(See full trace)",
            "»Exception in thread \"main\" java.io.IOException: no disk\n\tat A.main(A.java:3)",
            "java.lang.RuntimeException: a\n\tat A.b(A.java:1)\n»Caused by: java.io.IOException: b\n\t... 4 more",
            "»pg_dump: error: connection refused\n\tIs the server running on that host?",
            "»ERROR:  relation \"a\" does not exist\nLINE 1: select * from a\n        ^",
            "»ls: invalid option -- 'y'\nTry 'ls --help' for more information.",
            "»tar: a: Cannot stat: No such file\ntar: Exiting with failure status due to previous errors",
            "»cp: cannot stat 'a': No such file or directory\nWarning: could not clean up\nDone in 0s",
        ] {
            let expected = output.split_once('»').unwrap().1.lines().next().unwrap_or_default().trim();
            let output = output.replace('»', "");
            assert_eq!([cause_line(&output, ""), cause_line("", &output)], [expected; 2]);
        }
    }

    #[test]
    fn stdout_is_used_only_if_it_names_an_error_and_stderr_does_not() {
        assert_eq!(cause_line("Warning: -x is deprecated", "ERROR: no bucket\nbye"), "ERROR: no bucket");
        assert_eq!(cause_line("cp: cannot stat 'a'", "ERROR: no bucket"), "cp: cannot stat 'a'");
        assert_eq!(cause_line("the disk is full", "copying"), "the disk is full");
    }
}
