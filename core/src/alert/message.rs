//! Writes the JSON of a message in the form that its receiver expects.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::facts::Facts;
use super::outcome::Outcome;
use super::{AlertRules, KeyedAlert, Notice};
use crate::job::clip;
use crate::namespace::NamespaceName;
use crate::shown::{steers, without_colours};

/// Discord refuses more than 2,000 characters. This leaves room for the last line.
const TEXT_BYTES_MAX: usize = 1_900;
const LINES_MAX: usize = 10;
const ALERT_BYTES_MAX: usize = 400;

/// The kind of receiver, which decides about the form of the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// Slack, Mattermost or any program. The body has a text and the alerts as data.
    Other,
    /// A webhook of Discord.
    Discord,
    /// A webhook of Discord whose path ends with `/slack`.
    DiscordAsSlack,
    /// Google Chat, which refuses unknown members.
    GoogleChat,
    /// A workflow of Microsoft Teams, which accepts any body but shows only a card.
    Teams,
}

impl Service {
    /// Recognises a service by the host and the path of its URL.
    pub fn of(host: &str, path: &str) -> Service {
        let host = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
        let is_in = |domains: &[&str]| domains.iter().any(|domain| host.ends_with(domain));
        if is_in(&[".discord.com", ".discordapp.com"]) {
            if path.trim_end_matches('/').ends_with("/slack") {
                Service::DiscordAsSlack
            } else {
                Service::Discord
            }
        } else if is_in(&[".chat.googleapis.com"]) {
            Service::GoogleChat
        } else if is_in(&[".logic.azure.com", ".logic.azure.us", ".api.powerplatform.com"]) {
            Service::Teams
        } else {
            Service::Other
        }
    }

    /// Writes a line with the user's text as inline code, in which no service interprets formatting. The
    /// syntax for mentions begins with `<`, and Slack needs the entities even there.
    fn line(self, Line { label, quote, url }: &Line) -> String {
        let quote = quote.replace('`', "'");
        let quote = match self {
            _ if quote.is_empty() => quote,
            Service::Discord | Service::DiscordAsSlack | Service::GoogleChat => {
                format!(" `{}`", quote.replace('<', "‹"))
            }
            Service::Other | Service::Teams => {
                format!(" `{}`", quote.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
            }
        };
        match self {
            Service::Discord => format!("{label}{quote} [Open](<{url}>)"),
            _ => format!("{label}{quote} <{url}|Open>"),
        }
    }
}

#[derive(Debug, Clone)]
struct Line {
    label: String,
    /// A text that may come from users.
    quote: String,
    url: String,
}

impl Line {
    fn new(label: &str, quote: &str, url: String) -> Line {
        let quote = clip(without_colours(quote).replace(steers, " "), ALERT_BYTES_MAX);
        Line { label: label.to_owned(), quote, url }
    }

    /// Returns the line for a card. Unlike a text block, a text run is not read as Markdown.
    fn to_card(&self) -> Value {
        let link = json!({"type": "Action.OpenUrl", "url": self.url});
        json!({"type": "RichTextBlock", "inlines": [
            {"type": "TextRun", "text": format!("{} {} ", self.label, self.quote)},
            {"type": "TextRun", "text": "Open", "selectAction": link},
        ]})
    }
}

/// The content of one request to the receiver.
#[derive(Debug, Clone)]
pub struct Message {
    namespace: NamespaceName,
    lines: Vec<Line>,
    alerts: Vec<Value>,
    totals: String,
}

impl Message {
    /// Creates the message for a notice. `url_of` gives the address of an alert's page.
    pub fn new(
        notice: &Notice,
        facts: &Facts,
        rules: &AlertRules,
        url_of: impl Fn(&KeyedAlert) -> String,
    ) -> Message {
        let began = notice.began.iter().map(|alert| (alert, "began", "🔴 Alert:", alert.text.clone()));
        let ended = notice.ended.iter().map(|alert| match facts.outcome(alert, rules) {
            Outcome::Repaired(text) => (alert, "ended", "✅ Ended:", text),
            Outcome::Unrepaired(text) => (alert, "ended", "⚠️ Ended without a repair:", text),
        });
        let (lines, alerts) = began
            .chain(ended)
            .map(|(alert, state, label, text)| {
                let (line, mut data) = (Line::new(label, &text, url_of(alert)), json!(alert));
                (data["text"], data["state"], data["url"]) = (text.into(), state.into(), json!(line.url));
                (line, data)
            })
            .unzip();
        let totals = format!("In all, {} began and {} ended.", notice.began.len(), notice.ended.len());
        Message { namespace: facts.namespace.clone(), lines, alerts, totals }
    }

    /// Creates the message of `windlass alert test`. `url` is the address of the overview.
    pub fn test(url: String) -> Message {
        let lines = vec![Line::new("This is a test. Windlass will post its alerts here.", "", url)];
        Message { namespace: NamespaceName::default(), lines, alerts: Vec::new(), totals: String::new() }
    }

    /// Returns a substitute for a message that the receiver refuses. It has no text from users, and links to
    /// the overview at `url`.
    #[must_use]
    pub fn substitute(self, url: String) -> Message {
        let label = format!("🔴 This receiver has refused a message about alerts. {}", self.totals);
        Message { lines: vec![Line::new(&label, "", url)], alerts: Vec::new(), ..self }
    }

    /// Returns the body of the request.
    pub fn to_json(&self, service: Service) -> Value {
        let Message { namespace, lines, alerts, totals } = self;
        let title = if namespace.is_default() {
            "Windlass".to_owned()
        } else {
            format!("Windlass, namespace `{namespace}`")
        };
        let (mut text, mut shown) = (title.clone(), Vec::new());
        for line in lines {
            let written = service.line(line);
            if shown.len() < LINES_MAX && text.len() + written.len() < TEXT_BYTES_MAX {
                let _ = write!(text, "\n{written}");
                shown.push(line);
            }
        }
        let rest = (shown.len() < lines.len())
            .then(|| format!("… and {} more. {totals}", lines.len() - shown.len()));
        text.extend(rest.iter().map(|rest| format!("\n{rest}")));
        match service {
            Service::Other => json!({"text": text, "namespace": namespace, "alerts": alerts}),
            Service::Discord => json!({"content": text, "allowed_mentions": {"parse": []}}),
            Service::DiscordAsSlack | Service::GoogleChat => json!({"text": text}),
            // The same hosts run other workflows, which may read the usual members.
            Service::Teams => {
                let block =
                    |text: &String| json!({"type": "TextBlock", "text": text.replace('`', ""), "wrap": true});
                let blocks = [block(&title)].into_iter().chain(shown.into_iter().map(Line::to_card));
                let body = Value::from_iter(blocks.chain(rest.iter().map(block)));
                let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": body});
                json!({
                    "text": text, "namespace": namespace, "alerts": alerts, "type": "message",
                    "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}],
                })
            }
        }
    }
}
