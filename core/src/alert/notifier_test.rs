//! Tests which messages a receiver gets over time.

use super::*;
use crate::namespace::NamespaceName;

fn alert(code: AlertCode, subject: u64) -> KeyedAlert {
    KeyedAlert::new(code, subject, "broken".to_owned())
}

/// Runs for a day, with a restart after each message. Returns the second of each message with its numbers of
/// beginnings and ends. `None` stands for an incomplete list.
fn messages(alerts_at: impl Fn(u64) -> Option<Vec<KeyedAlert>>) -> Vec<(u64, usize, usize)> {
    let (mut notifier, mut sent) = (Notifier::default(), Vec::new());
    for second in (0..86_400).step_by(10) {
        let (alerts, now) = (alerts_at(second), Timestamp(second * 1_000));
        notifier.observe(alerts.clone().unwrap_or_default(), alerts.is_some(), now);
        if let Some(notice) = notifier.due(now) {
            notifier.sent(now);
            notifier = serde_json::from_value(serde_json::json!(notifier)).unwrap();
            sent.push((second, notice.began.len(), notice.ended.len()));
        }
    }
    sent
}

fn during(code: AlertCode, is_active: fn(u64) -> bool) -> Vec<(u64, usize, usize)> {
    messages(|second| Some(Vec::from_iter(is_active(second).then(|| alert(code, 0)))))
}

#[test]
fn incident_gives_two_messages_and_a_deployment_none() {
    assert_eq!(during(AlertCode::NoWorker, |second| second < 5_000), [(120, 1, 0), (5_060, 0, 1)]);
    assert_eq!(during(AlertCode::NoWorker, |second| second % 600 < 90), []);
}

#[test]
fn alert_that_comes_and_goes_is_held() {
    assert_eq!(during(AlertCode::Wait, |second| second % 600 < 200), [(30, 1, 0), (260, 0, 1), (630, 1, 0)]);
}

#[test]
fn alerts_are_grouped_and_paced() {
    let sent =
        messages(|second| Some((0..=second.min(100) / 10).map(|it| alert(AlertCode::Full, it)).collect()));
    assert_eq!(sent, [(30, 1, 0), (90, 6, 0), (150, 4, 0)]);
}

#[test]
fn incomplete_list_ends_nothing() {
    assert_eq!(messages(|second| (second < 100).then(|| vec![alert(AlertCode::Full, 0)])), [(30, 1, 0)]);
}

#[test]
fn alert_is_sent_when_its_silence_ends() {
    let mut rules = AlertRules::default();
    rules.silence(SilenceAlert::new("full".to_owned(), 500_000), Timestamp(0)).unwrap();
    let sent = messages(|second| {
        let mut alerts = vec![alert(AlertCode::Full, 0)];
        rules.apply(&mut alerts, Timestamp(second * 1_000));
        Some(alerts)
    });
    assert_eq!(sent, [(500, 1, 0)]);
}

#[test]
fn text_is_short_and_has_no_markup_of_users() {
    let body = |text: &str, count| {
        let began = vec![KeyedAlert::new(AlertCode::Full, 0, text.to_owned()); count];
        Notice { began, ended: Vec::new() }.to_json(&NamespaceName::default(), |_| "http://w/".to_owned())
    };
    assert_eq!(
        body("` <!here>\n@all &", 1)["text"],
        "Windlass\n🔴 Alert: `' &lt;!here&gt; @all &amp;` <http://w/|Open>"
    );
    let large = body(&"&".repeat(9_000), 500);
    let text = large["text"].as_str().unwrap();
    assert!(text.len() <= 4_000 && text.contains("499 more"), "{text}");
    assert_eq!(large["alerts"][499]["key"], "full:0");
}
