//! Tests which messages a receiver gets over time.

use super::facts::{Facts, ScheduleFacts};
use super::*;
use crate::failure::Cause;
use crate::id::QueueName;
use crate::requests::ops::SilenceAlert;
use crate::series::MINUTE_MS;
use crate::time::Timestamp;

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
    rules.silence(SilenceAlert { key: "full".to_owned(), for_ms: 500_000 }, Timestamp(0)).unwrap();
    let sent = messages(|second| {
        let mut alerts = vec![alert(AlertCode::Full, 0)];
        rules.apply(&mut alerts, Timestamp(second * 1_000));
        Some(alerts)
    });
    assert_eq!(sent, [(500, 1, 0)]);
}

/// Runs for 30 days, with a restart after each message. Returns the minute and the text of each alert that
/// was sent as begun. `advance` changes the facts for each minute.
fn month(mut advance: impl FnMut(u64, &mut Facts)) -> Vec<(u64, String)> {
    let (mut notifier, mut facts, mut sent) = (Notifier::default(), Facts::default(), Vec::new());
    for minute in 0..30 * 1_440 {
        facts.now = Timestamp(minute * MINUTE_MS);
        advance(minute, &mut facts);
        notifier.observe(facts.alerts(&AlertRules::default()), true, facts.now);
        notifier.observe_causes(facts.causes(), facts.now);
        if let Some(notice) = notifier.due(facts.now) {
            notifier.sent(facts.now);
            notifier = serde_json::from_value(serde_json::json!(notifier)).unwrap();
            assert_eq!(notice.ended, []);
            sent.extend(notice.began.into_iter().map(|alert| (minute, alert.text)));
        }
    }
    sent
}

/// A job dies every five hours, and 2,000 die in each of five incidents. The last incident has the cause of
/// the first single death.
fn check_month_with_incidents(single_error: fn(u64) -> String) {
    let incidents = [(180, "no login"), (5_000, "no disk"), (5_020, "no route"), (20_000, "no quota")];
    let incidents = [&incidents.map(|it| (it.0, it.1.to_owned()))[..], &[(30_000, single_error(0))]].concat();
    let mut dead = Vec::new();
    let sent = month(|minute, facts| {
        let incident = incidents.iter().find(|it| it.0 == minute).map(|it| (it.1.clone(), 2_000));
        let Some((error, jobs)) =
            incident.or_else(|| (minute % 300 == 0).then(|| (single_error(minute / 300), 1)))
        else {
            return;
        };
        dead.extend(std::iter::repeat_n((Cause::new("send", &error), facts.now), jobs));
        let (count, newest) = (dead.len() as u64, dead.iter().rev().take(128).cloned());
        facts.deaths.entry(QueueName::default()).or_default().update(
            (count, count),
            newest,
            false,
            facts.now,
        );
    });
    let mut others = sent.clone();
    for (start, error) in &incidents {
        let found = others.iter().position(|it| (*start..=start + 5).contains(&it.0) && it.1.contains(error));
        others.remove(found.unwrap_or_else(|| panic!("no message for {error}: {sent:?}")));
    }
    // The first two further causes wait less than a day.
    assert!(
        others.len() <= 32 && others.iter().skip(3).is_sorted_by(|one, next| next.0 - one.0 >= 1_440),
        "{others:?}"
    );
    assert!(single_error(0) != single_error(1) || others.len() == 1, "{others:?}");
}

#[test]
fn each_incident_of_a_month_is_sent_and_single_deaths_at_most_once_a_day() {
    check_month_with_incidents(|_| "address rejected".to_owned());
    check_month_with_incidents(|number| format!("address {} rejected", "x".repeat(number as usize + 1)));
}

#[test]
fn schedule_that_fails_for_another_reason_is_sent_again() {
    let sent = month(|minute, facts| {
        let error =
            if (100..200).contains(&minute) { "no disk".to_owned() } else { format!("lock {minute} held") };
        facts.schedules.insert("s".to_owned(), ScheduleFacts { is_paused: false, outcome: Some(Err(error)) });
    });
    assert_eq!(
        Vec::from_iter(sent.iter().map(|it| (it.0, it.1.ends_with("no disk")))),
        [(1, false), (100, true)]
    );
}

fn message(text: &str, count: usize) -> Message {
    let began = vec![KeyedAlert::new(AlertCode::Full, 0, text.to_owned()); count];
    let notice = Notice { began, ended: Vec::new() };
    Message::new(&notice, &Facts::default(), &AlertRules::default(), |_| "http://w/".to_owned())
}

#[test]
fn text_is_short_and_has_no_markup_of_users() {
    assert_eq!(
        message("` <!here>\n\x1b[31m@all &", 1).to_json(Service::Other)["text"],
        "Windlass\n🔴 Alert: `' &lt;!here&gt; @all &amp;` <http://w/|Open>"
    );
    let large = message(&"a&".repeat(9_000), 500).to_json(Service::Other);
    let text = large["text"].as_str().unwrap();
    assert!(text.len() <= 2_000 && text.contains("499 more"), "{text}");
    assert_eq!(large["alerts"][499]["key"], "full:0");
}

#[test]
fn each_service_gets_the_body_that_it_shows() {
    let body = |host, path| message("<users/all> *a*", 1).to_json(Service::of(host, path));
    let text = "Windlass\n🔴 Alert: `‹users/all> *a*`";
    let only_text = serde_json::json!({"text": format!("{text} <http://w/|Open>")});
    assert_eq!(body("chat.googleapis.com", "/v1/spaces/a/messages"), only_text);
    assert_eq!(body("Discord.com", "/api/webhooks/1/a/slack"), only_text);
    assert_eq!(
        body("canary.discord.com", "/api/webhooks/1/a")["content"],
        format!("{text} [Open](<http://w/>)")
    );
    let teams = body("a.environment.api.powerplatform.com", "/");
    let line = &teams["attachments"][0]["content"]["body"][1]["inlines"];
    assert_eq!(
        [&line[0]["text"], &line[1]["selectAction"]["url"]],
        ["🔴 Alert: <users/all> *a* ", "http://w/"]
    );
    assert_eq!(body("nodiscord.com", "/")["alerts"][0]["state"], "began");
}
