//! Builds the settings table on a queue's page, with the source of each setting.

use serde_json::Value;
use windlass_protocol::requests::{RetentionView, SettingSource, SettingsView, SourcedSetting};

use crate::format::{bytes, duration, number};
use crate::i18n::Lang;

/// Returns the name, value and source of each setting that the queue has.
pub(super) fn rows(lang: Lang, kept: &RetentionView, settings: &SettingsView) -> Vec<[String; 3]> {
    let has_value = |it: &SourcedSetting| it.value.is_number() || it.value.is_string();
    let set = settings.sources.iter().filter(|it| it.source != SettingSource::Default || has_value(it));
    let mut rows: Vec<_> = set.map(|setting| row(lang, setting)).collect();
    if kept.jobs > 0 {
        let stored = format!("{} · {}", number(kept.jobs), bytes(kept.bytes));
        rows.push([lang.t("retention.stored").to_owned(), stored, String::new()]);
    }
    rows
}

fn row(lang: Lang, SourcedSetting { name, value, source, overridden, .. }: &SourcedSetting) -> [String; 3] {
    let label = lang.find(&format!("settings.{name}")).or_else(|| lang.find(name.trim_end_matches("_ms")));
    let mut source = lang.t(&format!("source.{}", source.name())).to_owned();
    if let Some(declared) = overridden {
        source += &lang.fill("source.overridden", &[("value", &text(lang, name, declared))]);
    }
    [label.unwrap_or(name).to_owned(), text(lang, name, value), source]
}

/// Formats a value. The end of the setting's name gives the unit of a number.
fn text(lang: Lang, name: &str, value: &Value) -> String {
    let is_time = ["_ms", "-ttl", "-expires", "-timeout"].iter().any(|end| name.ends_with(end));
    match (value, value.as_u64()) {
        (_, Some(ms)) if is_time => duration(lang, ms),
        (_, Some(size)) if name.ends_with("bytes") => bytes(size),
        (_, Some(count)) => number(count),
        (Value::Bool(true), _) => lang.t("settings.yes").to_owned(),
        (Value::String(text), _) if text.is_empty() && name.ends_with("exchange") => {
            lang.t("settings.default_exchange").to_owned()
        }
        (Value::String(text), _) => text.clone(),
        (Value::Array(states), _) if !states.is_empty() => {
            let names =
                states.iter().filter_map(Value::as_str).map(|state| lang.t(&format!("state.{state}")));
            names.collect::<Vec<_>>().join(" · ")
        }
        (Value::Object(_), _) => {
            let [starts, per] = ["starts", "per_ms"].map(|member| text(lang, member, &value[member]));
            lang.fill("limits.rate", &[("starts", &starts), ("per", &per)])
        }
        _ => lang.t("settings.none").to_owned(),
    }
}
