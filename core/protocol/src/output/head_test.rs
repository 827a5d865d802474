//! Tests which values a reader is left with after runs that repeat each other.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::codec::{decode_exact, encode_into};
use crate::output::OutputEvent;

fn encoded(value: &impl Encode) -> bytes::BytesMut {
    let mut bytes = bytes::BytesMut::new();
    encode_into(&mut bytes, value);
    bytes
}

/// A job with its reader.
#[derive(Default)]
struct Job {
    head: OutputHead,
    runs: u64,
    sent: u64,
    has_steps: bool,
    compensates: bool,
    events: Vec<OutputContent>,
}

fn value(text: &str, step: Option<&str>) -> Emitted {
    Emitted {
        value: Some(JsonText(format!("{text:?}"))),
        step: step.map(str::to_owned),
        ..Emitted::default()
    }
}

impl Job {
    fn run(&self) -> Run {
        Run {
            token: Token { epoch: 1, delivery: self.runs },
            has_steps: self.has_steps,
            compensates: self.compensates,
        }
    }

    fn restart(&mut self) {
        (self.runs, self.sent) = (self.runs + 1, 0);
    }

    /// Sends the request twice, with a restart of the server after each.
    fn send(&mut self, events: Vec<Emitted>) {
        for _ in 0..2 {
            self.head.emit(self.run(), Some(self.sent), events.clone(), true);
            self.events.extend(self.head.take_events());
            self.head = decode_exact(&encoded(&self.head)).unwrap();
        }
        self.sent += events.len() as u64;
    }

    fn emit(&mut self, text: &str, step: Option<&str>) {
        self.send(vec![value(text, step)]);
    }

    fn save(&mut self, name: &str) {
        self.has_steps = true;
        self.head.save(self.run(), name, &Payload::json("1"));
    }

    fn shown(&mut self) -> Vec<String> {
        self.events.extend(self.head.take_events());
        let mut kept = Vec::new();
        for (content, offset) in self.events.iter().cloned().zip(1..) {
            OutputEvent { content, offset }.apply_to(&mut kept);
        }
        let text = |event: OutputEvent| match event.content {
            OutputContent::Output { value, .. } => value.parse().unwrap(),
            OutputContent::Log { text } => text,
            _ => "gap".to_owned(),
        };
        kept.into_iter().map(text).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn crashes_do_not_change_the_final_text(parts in vec((any::<bool>(), 0..3_usize), 1..8), crashes in vec(0..12_usize, 0..5)) {
        let (mut job, mut saved_in) = (Job::default(), vec![None; parts.len()]);
        // A step emits other values in each run, as a language model does.
        let text = |part, number, run: Option<u64>| format!("{part}.{number} {run:?}");
        'runs: for mut fuel in crashes.into_iter().chain([usize::MAX]) {
            job.restart();
            for (part, &(is_step, count)) in parts.iter().enumerate() {
                let (name, is_skipped) = (is_step.then(|| part.to_string()), saved_in[part].is_some());
                for number in (0..count).filter(|_| !is_skipped) {
                    job.emit(&text(part, number, is_step.then_some(job.runs)), name.as_deref());
                    let Some(left) = fuel.checked_sub(1) else { continue 'runs };
                    fuel = left;
                }
                if let Some(name) = name.filter(|_| !is_skipped) {
                    job.save(&name);
                    saved_in[part] = Some(job.runs);
                }
            }
        }
        job.head.succeed(job.run());
        let saved_in = &saved_in;
        let expected = parts.iter().enumerate().flat_map(|(part, it)| (0..it.1).map(move |n| text(part, n, saved_in[part])));
        prop_assert_eq!(job.shown(), Vec::from_iter(expected));
    }
}

#[test]
fn only_the_unfinished_one_of_two_parallel_steps_is_superseded() {
    let mut job = Job::default();
    job.send(vec![
        value("b1", Some("b")),
        value("a1", Some("a")),
        value("b2", Some("b")),
        value("a2", Some("a")),
    ]);
    job.save("a");
    job.restart();
    job.emit("b3", Some("b"));
    assert_eq!(job.shown(), ["a1", "a2", "b3"]);
}

#[test]
fn values_outside_steps_are_those_of_the_last_run() {
    let many = Vec::from_iter((0..COMPARED_MAX + 9).map(|number| number.to_string()));
    for last in [&many[..], &many[..3], &["0".to_owned(), "other".to_owned()]] {
        let mut job = Job { has_steps: true, ..Job::default() };
        for texts in [&many, last] {
            job.restart();
            job.send(texts.iter().map(|text| value(text, None)).collect());
        }
        job.head.succeed(job.run());
        assert_eq!(job.shown(), last);
    }
}

#[test]
fn compensation_supersedes_only_its_own_earlier_run() {
    let mut job = Job { has_steps: true, ..Job::default() };
    job.send(vec![value("start", None), value("booked", None), value("half", Some("answer"))]);
    job.compensates = true;
    for text in ["undoing", "undoing again"] {
        job.restart();
        job.send(vec![value("start", None), value(text, None)]);
        assert_eq!(job.shown(), ["start", "booked", "half", text]);
    }
}

#[test]
fn compensation_that_emits_only_in_its_second_run_supersedes_nothing() {
    let mut job = Job { has_steps: true, ..Job::default() };
    job.send(vec![value("start", None), value("booked", None)]);
    job.compensates = true;
    for texts in [&["start"][..], &["start", "refunded"]] {
        job.restart();
        job.send(texts.iter().map(|text| value(text, None)).collect());
    }
    assert_eq!(job.shown(), ["start", "booked", "refunded"]);
}

#[test]
fn reader_is_told_once_of_each_gap() {
    let mut job = Job::default();
    job.emit("a", None);
    job.sent += 3;
    job.emit("b", None);
    job.send(vec![value(&"x".repeat(70_000), None); 2]);
    job.emit("c", None);
    assert_eq!(job.shown(), ["a", "gap", "b", "gap", "c"]);
}

#[test]
fn log_lines_have_their_own_limit_and_survive_a_retry() {
    let (mut job, line) = (Job::default(), "x".repeat(60_000));
    job.send(vec![Emitted { log: Some(line.clone()), ..Emitted::default() }; 150]);
    job.restart();
    job.send(vec![value("a", None), Emitted { log: Some("short".to_owned()), ..Emitted::default() }]);
    assert!(job.shown() == [vec![line.as_str(); 139], vec!["gap", "a"]].concat());
}

#[test]
fn replay_in_another_order_supersedes_the_values_unless_those_of_a_step_follow() {
    for (first, replay, expected, events) in [
        ("abacS", "cabaz", "abacSz", 6),
        ("abacS", "acz", "aScz", 8),
        ("abacS", "bbz", "Sbbz", 9),
        ("abacS", "cb", "Scb", 8),
        ("Sab", "baz", "Sbaz", 7),
        ("abScd", "badc", "abSdc", 8),
    ] {
        let mut job = Job { has_steps: true, ..Job::default() };
        for texts in [first, replay] {
            job.restart();
            for text in texts.chars() {
                job.emit(&text.to_string(), (text == 'S').then_some("step"));
                job.save("step");
            }
        }
        job.head.succeed(job.run());
        assert_eq!((job.shown().concat().as_str(), job.events.len()), (expected, events));
    }
}

#[test]
fn stored_head_and_events_keep_their_layout() {
    let mut job = Job { has_steps: true, ..Job::default() };
    job.send(vec![value("a", None), value("b", None), value("c", Some("s"))]);
    job.restart();
    job.send(vec![value("a", None), Emitted { log: Some("d".to_owned()), ..Emitted::default() }]);
    (job.head.parts[0].repeated, job.head.parts[0].early) = (Some(0), vec![JsonText("\"b\"".to_owned())]);
    assert_eq!(
        [encoded(&job.head), encoded(&job.events)].map(|bytes| format!("{bytes:x}")),
        [
            "053a11010101020000010002fc67e75eed01fc1a8180f5020001000103226222",
            "0500032261220000032262220000032263220101730201017303010164"
        ]
    );
}
