//! Matches Redis-style glob patterns: `*`, `?`, `[a-z]`, `[^x]`, and `\` to escape a character. A pattern
//! must match the whole text.

/// Maximum number of steps for one match. Exceeding it counts as no match, so that a pattern cannot stall the
/// server.
const STEPS_MAX: usize = 4_000_000;

/// Returns whether `pattern` matches all of `text`.
pub(super) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t) = (0, 0);
    // The pattern and text positions to backtrack to, so that the last `*` consumes one more byte.
    let mut star: Option<(usize, usize)> = None;
    for _ in 0..STEPS_MAX {
        if t == text.len() && pattern[p..].iter().all(|byte| *byte == b'*') {
            return true;
        }
        if pattern.get(p) == Some(&b'*') {
            star = Some((p + 1, t));
            p += 1;
            continue;
        }
        let one = text.get(t).and_then(|byte| one(&pattern[p..], *byte));
        if let Some(taken) = one {
            p += taken;
            t += 1;
            continue;
        }
        match star {
            Some((after, from)) if from < text.len() => {
                star = Some((after, from + 1));
                p = after;
                t = from + 1;
            }
            _ => return false,
        }
    }
    false
}

/// Returns the length of the pattern's first element if that element matches `byte`.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match *pattern.first()? {
        b'?' => Some(1),
        b'[' => class(pattern, byte),
        b'\\' if pattern.len() > 1 => (pattern[1] == byte).then_some(2),
        literal => (literal == byte).then_some(1),
    }
}

/// Matches `byte` against a character class, which extends to its `]` or to the end of the pattern.
fn class(pattern: &[u8], byte: u8) -> Option<usize> {
    let mut at = 1;
    let negated = pattern.get(at) == Some(&b'^');
    at += usize::from(negated);
    let mut found = false;
    while at < pattern.len() && pattern[at] != b']' {
        if pattern[at] == b'\\' && at + 1 < pattern.len() {
            found |= pattern[at + 1] == byte;
            at += 2;
        } else if at + 2 < pattern.len() && pattern[at + 1] == b'-' {
            let (low, high) = (pattern[at].min(pattern[at + 2]), pattern[at].max(pattern[at + 2]));
            found |= (low..=high).contains(&byte);
            at += 3;
        } else {
            found |= pattern[at] == byte;
            at += 1;
        }
    }
    (found != negated).then_some((at + 1).min(pattern.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_match(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes())
    }

    #[test]
    fn glob_patterns_match_as_in_redis() {
        for (pattern, text) in [
            ("", ""),
            ("*", ""),
            ("a*c", "abbc"),
            ("a?c", "abc"),
            ("[a-c]x[^y]", "bxz"),
            (r"\*\[", "*["),
            (r"[\]]", "]"),
            (r#"*\"args\":\[\"x\"\]*"#, r#"{"jid":"1","args":["x"],"retry":25}"#),
            (r#"*"args":\["fizz"\]*"#, r#"{"args":["fizz"]}"#),
            ("**a**b*", "xxaxxb"),
        ] {
            assert!(is_match(pattern, text), "{pattern} should match {text}");
        }
        for (pattern, text) in
            [("a", "ab"), ("b", "ab"), ("a?", "a"), ("[^a]", "a"), ("a*d", "abc"), ("", "a")]
        {
            assert!(!is_match(pattern, text), "{pattern} should not match {text}");
        }
    }

    #[test]
    fn matching_a_pathological_glob_pattern_terminates() {
        assert!(!is_match(&"*a".repeat(2_000), &"a".repeat(1_999)));
        assert!(!is_match(&format!("{}b", "*a".repeat(200)), &"a".repeat(100_000)));
    }

    proptest! {
        /// A fully escaped text matches only itself, and no unescaped pattern causes a panic.
        #[test]
        fn fully_escaped_glob_pattern_matches_only_its_literal_text(text in "[ab*?\\[\\]\\\\^-]{0,12}", other in "[ab*?\\[\\]\\\\^-]{0,12}") {
            let escaped: String = text.chars().flat_map(|c| ['\\', c]).collect();
            prop_assert!(is_match(&escaped, &text));
            prop_assert_eq!(is_match(&escaped, &other), text == other);
            let _ = is_match(&text, &other);
        }
    }
}
