//! Translates the dashboard's texts. Each language has a TOML catalogue that is embedded in the binary, and
//! tests ensure that all catalogues have the same keys.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::ui::Value;

/// A language of the dashboard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) enum Lang {
    #[default]
    En,
    ZhCn,
}

type Catalogue = BTreeMap<String, String>;

static EN: LazyLock<Catalogue> = LazyLock::new(|| parse(include_str!("../locales/en.toml")));
static ZH_CN: LazyLock<Catalogue> = LazyLock::new(|| parse(include_str!("../locales/zh-CN.toml")));

/// Parses a catalogue, flattening `[section]` and `key = "text"` to the key `section.key`.
fn parse(source: &str) -> Catalogue {
    let sections: BTreeMap<String, BTreeMap<String, String>> =
        toml::from_str(source).expect("the catalogues are compiled in and the tests parse them");
    let flat = sections.into_iter().flat_map(|(section, words)| {
        words.into_iter().map(move |(key, text)| (format!("{section}.{key}"), text))
    });
    flat.collect()
}

impl Lang {
    /// All languages, in the order of the language menu.
    pub(crate) const ALL: [Lang; 2] = [Lang::En, Lang::ZhCn];

    /// The tag (RFC 5646) used in `lang=` and in URLs.
    pub(crate) fn code(self) -> &'static str {
        match self {
            Lang::En => "en",
            Lang::ZhCn => "zh-CN",
        }
    }

    /// The language's own name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Lang::En => "English",
            Lang::ZhCn => "简体中文",
        }
    }

    /// The other languages, for the menu.
    pub(crate) fn others(self) -> impl Iterator<Item = Lang> {
        Lang::ALL.into_iter().filter(move |lang| *lang != self)
    }

    /// The language of a tag such as `zh`, `zh-Hans-CN` or `en-GB`.
    pub(crate) fn of_tag(tag: &str) -> Option<Lang> {
        let primary = tag.split(['-', '_']).next().unwrap_or(tag);
        match primary.trim().to_ascii_lowercase().as_str() {
            "en" => Some(Lang::En),
            "zh" => Some(Lang::ZhCn),
            _ => None,
        }
    }

    /// The best language of an `Accept-Language` header.
    pub(crate) fn of_accept(header: &str) -> Option<Lang> {
        let mut best: Option<(f32, Lang)> = None;
        for entry in header.split(',').take(16) {
            let (tag, params) = entry.split_once(';').unwrap_or((entry, ""));
            let weight = params.trim().strip_prefix("q=").map_or(1.0, |q| q.parse().unwrap_or(0.0));
            if let Some(lang) = Lang::of_tag(tag.trim())
                && weight > best.map_or(0.0, |(w, _)| w)
            {
                best = Some((weight, lang));
            }
        }
        best.map(|(_, lang)| lang)
    }

    fn catalogue(self) -> &'static Catalogue {
        match self {
            Lang::En => &EN,
            Lang::ZhCn => &ZH_CN,
        }
    }

    /// The text of `key`, if there is one.
    pub(crate) fn find(self, key: &str) -> Option<&'static str> {
        self.catalogue().get(key).map(String::as_str)
    }

    /// Returns the text for `key`. A missing text is shown as `⁇`, and tests ensure that none is missing.
    pub(crate) fn t(self, key: &str) -> &'static str {
        self.find(key).unwrap_or_else(|| {
            tracing::debug!(key, lang = self.code(), "no text");
            "⁇"
        })
    }

    /// The text of `key` with `{name}` replaced by its value.
    pub(crate) fn fill(self, key: &str, values: &[(&str, &str)]) -> String {
        // Substitute in a single pass, so that braces within a value are left unchanged.
        let mut parts = self.t(key).split('{');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let filled = part.split_once('}').and_then(|(name, rest)| {
                values.iter().find(|(known, _)| *known == name).map(|(_, value)| [*value, rest])
            });
            text.extend(filled.unwrap_or(["{", part]));
        }
        text
    }

    /// Translates an English message from the server by matching it against the patterns in the catalogue's
    /// section `said`. Returns `None` for an unknown message.
    pub(crate) fn server_message(self, sentence: &str) -> Option<String> {
        let (key, values) = recognize(sentence)?;
        // A placeholder's value may itself be a message to translate, but names are never translated.
        let translated = |name: &str, value: &str| {
            let said = if matches!(name, "queue" | "name") { None } else { self.server_message(value) };
            said.unwrap_or_else(|| value.to_owned())
        };
        let values: Vec<_> = values.iter().map(|(name, value)| (*name, translated(name, value))).collect();
        Some(self.fill(key, &values.iter().map(|(name, value)| (*name, value.as_str())).collect::<Vec<_>>()))
    }

    /// Returns the singular (`key_one`) or plural (`key_other`) text for a number, with `{n}` replaced.
    pub(crate) fn count(self, key: &str, n: impl Value<u64>) -> String {
        let n = n.get();
        let form = if n == 1 { "one" } else { "other" };
        self.fill(&format!("{key}_{form}"), &[("n", &crate::format::number(n))])
    }
}

/// Finds the pattern in the section `said` that matches a server message, and returns its key and the values
/// of its placeholders.
pub(crate) fn recognize(sentence: &str) -> Option<(&'static str, Vec<(&str, &str)>)> {
    let known = Lang::En.catalogue().range("said.".to_owned()..);
    let mut known = known.take_while(|(key, _)| key.starts_with("said."));
    known.find_map(|(key, pattern)| Some((key.as_str(), placeholders(pattern, sentence)?)))
}

/// The values of the placeholders if `sentence` matches `pattern`, otherwise `None`. `{n}` only matches a
/// number.
fn placeholders<'a>(pattern: &'a str, sentence: &'a str) -> Option<Vec<(&'a str, &'a str)>> {
    let mut parts = pattern.split('{');
    let mut rest = sentence.strip_prefix(parts.next()?)?;
    let mut found = Vec::new();
    for part in parts {
        let (name, text) = part.split_once('}')?;
        let end = if text.is_empty() { rest.len() } else { rest.find(text)? };
        let value = &rest[..end];
        if name == "n" && !value.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        found.push((name, value));
        rest = &rest[end + text.len()..];
    }
    rest.is_empty().then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Prefixes of keys that are composed at run time.
    const BUILT: [&str; 17] = [
        "firings.",
        "runs.",
        "state.",
        "outcome.",
        "status.",
        "gossip.",
        "route.",
        "notice.",
        "seat.",
        "ask.",
        "yes.",
        "said.",
        "error.",
        "settings.",
        "source.",
        "retention.",
        "waiting_for.",
    ];

    /// All string literals in templates and source files.
    fn literals() -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut folders = vec![root.join("templates"), root.join("src")];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if !path.ends_with("i18n.rs") {
                    let text = std::fs::read_to_string(path).unwrap();
                    // Escaped or unpaired quotes make it unclear what is inside a literal, so collect the
                    // text on both sides of every quote.
                    found.extend(text.split('"').map(str::to_owned));
                }
            }
        }
        found
    }

    /// Whether a literal looks like a key: the name of a section, a dot, and a word.
    fn is_key(text: &str) -> bool {
        let word = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let sections: BTreeSet<&str> = EN.keys().filter_map(|key| key.split('.').next()).collect();
        text.split_once('.')
            .is_some_and(|(section, key)| sections.contains(section) && word(key) && key != "html")
    }

    #[test]
    fn every_language_has_the_same_keys_and_placeholders() {
        let placeholders = |text: &str| -> BTreeSet<String> {
            text.split('{').skip(1).map(|rest| rest.split('}').next().unwrap_or("").to_owned()).collect()
        };
        assert_eq!(EN.keys().collect::<Vec<_>>(), ZH_CN.keys().collect::<Vec<_>>());
        for (key, text) in EN.iter() {
            assert!(!text.is_empty() && !ZH_CN[key].is_empty(), "{key} is empty");
            assert_eq!(placeholders(text), placeholders(&ZH_CN[key]), "{key}");
        }
    }

    #[test]
    fn translation_keys_are_neither_missing_nor_unused() {
        let literals = literals();
        let used: BTreeSet<&String> = literals.iter().filter(|text| is_key(text)).collect();
        assert!(used.len() > 100, "the search for keys finds too few: {}", used.len());
        for key in &used {
            let counted = EN.contains_key(&format!("{key}_one")) && EN.contains_key(&format!("{key}_other"));
            assert!(counted || EN.contains_key(*key), "{key} is used and has no text");
        }
        for key in EN.keys() {
            let stem = key.trim_end_matches("_one").trim_end_matches("_other").to_owned();
            let built = BUILT.iter().any(|prefix| key.starts_with(prefix));
            assert!(
                built || literals.contains(key) || literals.contains(&stem),
                "{key} has a text but is never used"
            );
        }
    }

    #[test]
    fn every_confirmation_question_has_a_button_label() {
        let keys = |section: &str| -> Vec<String> {
            EN.keys().filter_map(|key| key.strip_prefix(section)).map(str::to_owned).collect()
        };
        assert_eq!(keys("ask."), keys("yes."));
    }

    #[test]
    fn chinese_texts_have_chinese_punctuation() {
        let is_chinese =
            |c: &char| ('\u{4e00}'..='\u{9fff}').contains(c) || "，。：；？！（）、".contains(*c);
        for (key, text) in ZH_CN.iter() {
            let marked = |c: char| ",:;?!()".contains(c);
            let pairs = text.chars().zip(text.chars().skip(1));
            let wrong = pairs.filter(|(a, b)| marked(*a) && is_chinese(b) || is_chinese(a) && marked(*b));
            assert_eq!(wrong.collect::<Vec<_>>(), [], "{key}: {text}");
        }
    }

    #[test]
    fn server_messages_are_translated_by_pattern() {
        let said = "queue mail.eu/high is paused; waiting jobs: 12";
        assert_eq!(
            Lang::ZhCn.server_message(said).unwrap(),
            "队列 mail.eu/high 已暂停，其中有 12 个任务在等待"
        );
        assert_eq!(Lang::En.server_message(said).unwrap(), said);
        assert_eq!(Lang::ZhCn.server_message("queue mail is on fire"), None);
        assert_eq!(placeholders("a {x} b {y}", "a 1 b 2 b 3"), Some(vec![("x", "1"), ("y", "2 b 3")]));
        assert_eq!(placeholders("{x}!", "what!?"), None);
        assert_eq!(placeholders("attempt {n}", "attempt 2; last error: x"), None);
    }

    /// Text directly in a template would not be translated.
    #[test]
    fn templates_have_no_untranslated_text() {
        const ALLOWED: [&str; 5] = ["Windlass", "API", "pid", "UTC", "Enter"];
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("templates");
        for entry in std::fs::read_dir(path).unwrap() {
            let path = entry.unwrap().path();
            let mut text = std::fs::read_to_string(&path).unwrap();
            // Commands and JSON examples are the same in every language.
            for (open, close) in
                [("<pre", "</pre>"), ("<kbd", "</kbd>"), ("{{", "}}"), ("{%", "%}"), ("<", ">")]
            {
                while let Some(start) = text.find(open) {
                    let end = text[start..].find(close).map_or(text.len(), |end| start + end + close.len());
                    text.replace_range(start..end, "\n");
                }
            }
            for line in text.lines() {
                let bare: String = line.split_whitespace().filter(|word| !ALLOWED.contains(word)).collect();
                assert!(!bare.chars().any(char::is_alphabetic), "{}: {line:?}", path.display());
            }
        }
    }

    #[test]
    fn language_is_chosen_from_the_accept_language_header() {
        assert_eq!(Lang::of_accept("de, zh;q=0.8, en;q=0.5"), Some(Lang::ZhCn));
        assert_eq!(Lang::of_accept("en-GB,en;q=0.9,zh;q=0.8"), Some(Lang::En));
        assert_eq!(Lang::of_accept("de"), None);
        assert_eq!(Lang::of_tag("zh-Hans-CN"), Some(Lang::ZhCn));
    }
}
