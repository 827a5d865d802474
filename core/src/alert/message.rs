//! Writes the JSON of a message, which is also that of an incoming webhook of Slack and Mattermost.

use serde_json::{Value, json};

use super::{KeyedAlert, Notice};
use crate::job::clip;
use crate::namespace::NamespaceName;
use crate::shown::steers;

/// Slack advises at most 4,000 characters. This leaves room for the last line.
const TEXT_BYTES_MAX: usize = 3_800;
const LINES_MAX: usize = 10;
const ALERT_BYTES_MAX: usize = 400;

/// Returns a text as inline code, in which neither service interprets formatting. Slack needs the entities
/// even there. Its syntax for mentions and links begins with `<`.
fn quoted(text: &str) -> String {
    let line = clip(text.replace(|it: char| it.is_control() || steers(it), " "), ALERT_BYTES_MAX);
    format!("`{}`", line.replace('`', "'").replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

impl Notice {
    /// Returns the body of the request. `url_of` gives the address of an alert's page.
    pub fn to_json(&self, namespace: &NamespaceName, url_of: impl Fn(&KeyedAlert) -> String) -> Value {
        let began = self.began.iter().map(|alert| (alert, "began", "🔴 Alert"));
        let all = began.chain(self.ended.iter().map(|alert| (alert, "ended", "✅ Ended")));
        let mut text = if namespace.is_default() {
            "Windlass".to_owned()
        } else {
            format!("Windlass, namespace `{namespace}`")
        };
        let (mut alerts, mut left_out) = (Vec::new(), 0);
        for (alert, state, label) in all {
            let url = url_of(alert);
            let line = format!("\n{label}: {} <{url}|Open>", quoted(&alert.text));
            if alerts.len() < LINES_MAX && text.len() + line.len() <= TEXT_BYTES_MAX {
                text += &line;
            } else {
                left_out += 1;
            }
            let mut alert = json!(alert);
            (alert["state"], alert["url"]) = (state.into(), url.into());
            alerts.push(alert);
        }
        if left_out > 0 {
            let (began, ended) = (self.began.len(), self.ended.len());
            text = format!("{text}\n… and {left_out} more. In all, {began} began and {ended} ended.");
        }
        json!({"text": text, "namespace": namespace, "alerts": alerts})
    }
}
