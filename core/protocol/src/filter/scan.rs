//! Splits a filter into terms, each with its field, operator and values. `parse` interprets them.

use super::field::FilterField;
use super::{FILTER_BYTES_MAX, FILTER_TERMS_MAX, FILTER_VALUES_MAX, FilterError, Pattern};

/// An example of the `as_of` term that the server appends to a filter before a bulk operation. Filters may
/// exceed the size limit by the length of this term, so that appending it cannot make a valid filter too
/// long.
const AS_OF: &str = " as_of:2026-11-24T18:00:00.000Z";

/// A term as it was typed, before its field and values are checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RawTerm {
    /// The column at which the field name or search word starts.
    pub(super) column: usize,
    pub(super) negated: bool,
    /// Field and operator; `None` for a word without a field.
    pub(super) head: Option<(String, &'static str)>,
    /// Column of the values.
    pub(super) value_column: usize,
    pub(super) values: Vec<Pattern>,
}

/// Maps each accepted spelling of an operator to its canonical form. A spelling must be listed before any
/// spelling that is a prefix of it.
const OPERATORS: [(&str, &str); 20] = [
    ("!=", "!="),
    ("<>", "!="),
    ("≠", "!="),
    ("<=", "<="),
    ("=<", "<="),
    ("≤", "<="),
    (">=", ">="),
    ("=>", ">="),
    ("≥", ">="),
    ("==", "="),
    (":", ":"),
    ("：", ":"),
    ("=", "="),
    ("＝", "="),
    ("<", "<"),
    ("＜", "<"),
    (">", ">"),
    ("＞", ">"),
    ("！=", "!="),
    ("！＝", "!="),
];
/// Characters that end a field's name.
const NAME_ENDS: &str = ":=<>!≠≤≥：＝＜＞！\"“”„*,，";
/// Characters that negate a term: the ASCII minus and the dashes that word processors substitute for it.
const MINUS: [char; 7] = ['-', '‐', '‑', '–', '—', '−', '－'];
/// Typographic quotes. Any of them may open or close a quotation, since languages differ in that.
const CURLY: [char; 3] = ['“', '”', '„'];
/// Quotation marks that are refused. Treated as search text, they would match no job, or every job when
/// negated.
const OTHER_QUOTES: &str = "'‘’‚`´«»‹›「『";

pub(super) fn ends_name(c: char) -> bool {
    c.is_whitespace() || NAME_ENDS.contains(c)
}

/// Reads characters and tracks the column.
struct Scanner<'a> {
    rest: &'a str,
    column: usize,
}

impl Scanner<'_> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let c = self.peek()?;
        self.rest = &self.rest[c.len_utf8()..];
        self.column += 1;
        Some(c)
    }

    fn take(&mut self, text: &str) -> bool {
        let there = self.rest.starts_with(text);
        if there {
            self.rest = &self.rest[text.len()..];
            self.column += text.chars().count();
        }
        there
    }

    fn error(&self, message: impl Into<String>) -> FilterError {
        FilterError { column: self.column, message: message.into() }
    }

    fn skip_space(&mut self) {
        while self.peek().is_some_and(char::is_whitespace) {
            self.next();
        }
    }

    /// Whether the remaining input starts with a known field and an operator.
    fn is_at_term(&self) -> bool {
        let rest = self.rest.strip_prefix(MINUS).unwrap_or(self.rest);
        let head = Scanner { rest, column: self.column }.head();
        head.is_some_and(|(name, _)| FilterField::of(&name).is_some())
    }

    /// Skips the spaces before a value. Fails if another term starts there instead.
    fn skip_to_value(&mut self) -> Result<(), FilterError> {
        let before = self.column;
        self.skip_space();
        if self.column > before && self.is_at_term() {
            let message = "a value is missing here; empty values are not allowed".to_owned();
            return Err(FilterError { column: before, message });
        }
        Ok(())
    }

    /// Refuses a first character that was probably meant as syntax rather than as search text.
    fn check_first_char(&self, begins_value: bool) -> Result<(), FilterError> {
        match self.peek() {
            Some(quote) if OTHER_QUOTES.contains(quote) => Err(self.error(format!(
                "use double quotes (\"…\"); to search for {quote} itself, put it in double quotes"
            ))),
            Some(sign) if begins_value && "=<>!~:".contains(sign) => Err(self.error(format!(
                "write the operator instead of the colon, as in attempt>=3; to search for {sign} \
                 itself, put it in quotes"
            ))),
            Some('(') if begins_value => Err(self.error(
                "brackets are not supported; separate values with commas, as in state:dead,retrying; \
                 to search for ( itself, put it in quotes",
            )),
            Some('!') => Err(self
                .error("use - to negate a term, as in -tag:test; to search for ! itself, put it in quotes")),
            _ => Ok(()),
        }
    }

    /// Reads a value up to the next unquoted comma or space. In a search word (a term without a field),
    /// commas do not end the value.
    fn value(&mut self, commas_end: bool) -> Result<Pattern, FilterError> {
        self.check_first_char(commas_end)?;
        let mut pieces = vec![String::new()];
        while let Some(c) = self.peek() {
            if c.is_whitespace() || (matches!(c, ',' | '，') && commas_end) {
                break;
            }
            let piece = pieces.last_mut().expect("a pattern always has at least one piece");
            match c {
                '"' | '“' | '”' | '„' => {
                    let start = self.column;
                    self.next();
                    self.quoted(piece, if c == '"' { &['"'] } else { &CURLY }).ok_or(FilterError {
                        column: start,
                        message: "this quote is not closed; add \" after the text".to_owned(),
                    })?;
                }
                '*' => {
                    self.next();
                    pieces.push(String::new());
                }
                c => {
                    piece.push(c);
                    self.next();
                    if matches!(c, '&' | '|' | ';') && self.is_at_term() {
                        return Err(self.error(
                            "separate terms with a space; to search for this text, put it in quotes",
                        ));
                    }
                }
            }
        }
        Ok(Pattern { pieces })
    }

    /// Reads the rest of a quoted text. Returns `None` if the closing quote is missing.
    fn quoted(&mut self, into: &mut String, ends: &[char]) -> Option<()> {
        loop {
            match self.next()? {
                c if ends.contains(&c) => return Some(()),
                '\\' => into.push(self.next()?),
                c => into.push(c),
            }
        }
    }

    /// Reads the field name and operator, if present. Spaces between them are allowed only for a known field.
    fn head(&mut self) -> Option<(String, &'static str)> {
        let (is_path, mut is_quoted) = (self.rest.starts_with("args."), false);
        let end = self.rest.find(|c: char| {
            let is_quote = is_path && c == '"';
            is_quoted ^= is_quote;
            !is_quote && !is_quoted && ends_name(c)
        })?;
        let (name, rest) = self.rest.split_at(end);
        let after = rest.trim_start();
        if after.len() < rest.len() && FilterField::of(name).is_none() {
            return None;
        }
        let (typed, operator) = OPERATORS.into_iter().find(|(typed, _)| after.starts_with(typed))?;
        let name = name.to_owned();
        self.take(&name);
        self.skip_space();
        self.take(typed);
        Some((name, operator))
    }
}

/// Refuses the words and signs that combine terms in other query languages, such as `AND`. In a filter
/// without any field (`has_fields` is false), lower-case words are ordinary search text, as in
/// `could not connect`.
fn check_word(typed: &str, column: usize, has_fields: bool) -> Result<(), FilterError> {
    let message = match typed.to_uppercase().as_str() {
        "NOT" | "¬" | "~" => "is not supported; put - before a term to negate it, as in -tag:test",
        "AND" | "&" | "&&" | "+" => "is not needed, since a job must match all terms",
        "OR" | "|" | "||" => {
            "is not supported; separate alternatives with a comma, as in state:dead,retrying"
        }
        _ => return Ok(()),
    };
    if !has_fields && typed.chars().any(char::is_lowercase) {
        return Ok(());
    }
    let message = format!("{typed:?} {message}; to search for the word itself, put it in quotes");
    Err(FilterError { column, message })
}

/// Splits a text into terms.
pub(super) fn scan(text: &str) -> Result<Vec<RawTerm>, FilterError> {
    if text.len() > FILTER_BYTES_MAX + AS_OF.len() {
        let message = format!("the filter has {} bytes; at most {FILTER_BYTES_MAX} are allowed", text.len());
        return Err(FilterError { column: 1, message });
    }
    let mut reader = Scanner { rest: text, column: 1 };
    let mut terms: Vec<RawTerm> = Vec::new();
    let mut words = Vec::new();
    loop {
        reader.skip_space();
        if reader.rest.is_empty() {
            break;
        }
        if terms.len() > FILTER_TERMS_MAX {
            return Err(reader.error(format!("a filter may have at most {FILTER_TERMS_MAX} terms")));
        }
        let mut negated = reader.rest.starts_with(MINUS);
        if negated {
            reader.next();
        }
        reader.check_first_char(false)?;
        let column = reader.column;
        let head = reader.head();
        negated ^= head.as_ref().is_some_and(|(_, operator)| *operator == "!=");
        if head.is_some() {
            reader.skip_to_value()?;
        }
        let (value_column, begin) = (reader.column, reader.rest);
        let mut values = vec![reader.value(head.is_some())?];
        if head.is_none() {
            words.push((&begin[..begin.len() - reader.rest.len()], column));
        }
        while reader.take(",") || reader.take("，") {
            if values.len() == FILTER_VALUES_MAX {
                return Err(
                    reader.error(format!("a filter term may have at most {FILTER_VALUES_MAX} values"))
                );
            }
            reader.skip_to_value()?;
            values.push(reader.value(true)?);
        }
        terms.push(RawTerm { column, negated, head, value_column, values });
    }
    let has_fields = terms.iter().any(|term| term.head.is_some());
    words.into_iter().try_for_each(|(typed, column)| check_word(typed, column, has_fields))?;
    Ok(terms)
}
