//! Tests the rules of budgets with a host whose queues answer at once.

use serde_json::json;

use super::*;
use crate::access::{Caller, Grant};
use crate::requests::ops::{BudgetView, DeclarationOutcome};
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store};
use crate::wire::{LeaseRef, Token};

struct Host {
    budgets: Budgets,
    store: MemoryStore,
    now: Timestamp,
    /// The signal of each job that was woken and has not drawn again.
    signals: BTreeMap<u32, Payload>,
    draws: u64,
}

fn rates(texts: &[&str]) -> Vec<BudgetRate> {
    let rate = |text: &&str| {
        let (group, rate) =
            text.split_once(' ').map_or((None, *text), |(group, rate)| (Some(group.to_owned()), rate));
        BudgetRate { group, ..rate.parse().unwrap() }
    };
    texts.iter().map(rate).collect()
}

fn tokens(amount: u32) -> Amounts {
    serde_json::from_value(json!({"tokens": amount})).unwrap()
}

/// The jobs from this number on are in a second queue.
const SECOND_QUEUE: u32 = 10_000;

fn lease(job: u32) -> LeaseRef {
    LeaseRef {
        queue: if job < SECOND_QUEUE { "q" } else { "second" }.parse().unwrap(),
        id: JobId(u128::from(job).to_be_bytes()),
        token: Token { epoch: 1, delivery: 1 },
    }
}

impl Host {
    fn new(texts: &[&str]) -> Host {
        let (budgets, store, signals) = Default::default();
        let mut host = Host { budgets, store, now: Timestamp(1_000_000_000), signals, draws: 0 };
        host.set(texts);
        host
    }

    fn set(&mut self, texts: &[&str]) {
        let change = SetBudget { budget: "b".to_owned(), rates: rates(texts), ..SetBudget::default() };
        _ = self.budgets.set(self.now, &change).unwrap();
    }

    fn declare(&mut self, texts: &[&str], apply: bool, may_store: bool) -> DeclarationOutcome {
        let call = DeclareBudget { budget: "b".to_owned(), rates: rates(texts), apply };
        self.budgets.declare(self.now, &call, may_store).unwrap().result.declarations[0].outcome
    }

    fn send(
        &mut self,
        job: u32,
        (group, priority): (&str, i8),
        number: u64,
        amounts: Amounts,
    ) -> Result<Drawn, ApiError> {
        let call = DrawFromBudget {
            lease: lease(job),
            step: "s".to_owned(),
            number,
            budget: "b".to_owned(),
            amounts,
        };
        let claimant = Claimant { group: group.to_owned(), priority, signal: self.signals.remove(&job) };
        self.budgets.draw(self.now, call, claimant).map(|pending| pending.result)
    }

    fn draw(&mut self, job: u32, group: &str, amount: u32) -> Option<String> {
        self.draws += 1;
        self.send(job, (group, 0), self.draws, tokens(amount)).unwrap().draw
    }

    fn correct(&mut self, job: u32, draw: &str, amount: u32) -> bool {
        let call = CorrectDraw { lease: lease(job), draw: draw.to_owned(), used: tokens(amount) };
        self.budgets.correct(self.now, &call).unwrap().result
    }

    /// Lets time pass, and returns the jobs that are woken.
    fn pass(&mut self, ms: u64) -> Vec<u32> {
        self.pass_with(ms, Presence::Expected)
    }

    fn pass_with(&mut self, ms: u64, presence: Presence) -> Vec<u32> {
        self.now = self.now.plus_ms(ms);
        let mut woken = Vec::new();
        self.budgets.tick(self.now);
        while let Some(call) = self.budgets.take_call() {
            let job = u128::from_be_bytes(call.job.0) as u32;
            woken.extend(call.signal.as_ref().map(|_| job));
            self.signals.extend(call.signal.clone().map(|signal| (job, signal)));
            self.budgets.answered(self.now, &call, Some(presence));
        }
        woken
    }

    fn restart(&mut self) {
        let batch = Batch { writes: self.budgets.take_writes().1, settles: true, queue: None };
        assert!(self.store.commit(vec![batch]).iter().all(Result::is_ok));
        self.budgets = Budgets::recover(&self.store, self.now).unwrap().without_margin();
    }

    fn view(&self) -> BudgetView {
        self.budgets.get(self.now, &Caller::process().grant, "b").unwrap()
    }

    fn used(&self) -> String {
        self.view().rates[0].used.unwrap().to_string()
    }
}

#[test]
fn draw_takes_all_units_or_none_and_obeys_every_rate() {
    let mut host = Host::new(&["calls=2/1s", "calls=3/1m", "tokens=10/1s"]);
    let cost = |calls, tokens| serde_json::from_value(json!({"calls": calls, "tokens": tokens})).unwrap();
    assert!(host.send(1, ("", 0), 1, cost(1, 8)).unwrap().draw.is_some());
    assert!(host.send(2, ("", 0), 1, cost(1, 8)).unwrap().wait.is_some());
    assert_eq!((host.used(), host.pass(999), host.pass(1)), ("1".to_owned(), vec![], vec![2]));
    assert!(host.send(2, ("", 0), 2, cost(1, 8)).unwrap().draw.is_some());
    host.pass(1_000);
    assert!(host.send(3, ("", 0), 1, cost(2, 1)).unwrap().wait.is_some());
    assert_eq!((host.pass(57_999), host.pass(1)), (vec![], vec![3]));
}

#[test]
fn draw_counts_longer_than_its_window_outside_tests() {
    let mut host = Host::new(&["tokens=10/1m"]);
    host.draw(1, "", 10);
    host.restart();
    host.budgets = Budgets::recover(&host.store, host.now).unwrap();
    host.draw(2, "", 1);
    assert_eq!((host.pass(60_999), host.pass(1)), (vec![], vec![2]));
}

#[test]
fn small_tenant_does_not_wait_for_a_backlog_and_a_large_call_runs() {
    let mut host = Host::new(&["tokens=200/1m"]);
    (0..4_000).for_each(|job| _ = host.draw(job, "large", 4));
    (4_000..4_010).for_each(|job| _ = host.draw(job, "small", 4));
    host.draw(5_000, "whale", 200);
    let mut minutes = BTreeMap::new();
    for minute in 1..=4 {
        for job in host.pass(60_000) {
            let (group, amount) =
                [("large", 4), ("small", 4), ("whale", 200)][job.saturating_sub(3_000) as usize / 1_000];
            assert!(host.draw(job, group, amount).is_some());
            minutes.insert(job, minute);
        }
    }
    assert!(minutes[&4_009] <= 3 && minutes[&5_000] <= 2, "{minutes:?}");
    assert!(minutes.len() > 100, "{minutes:?}");
}

#[test]
fn stream_of_new_groups_does_not_starve_a_backlog() {
    let mut host = Host::new(&["tokens=1/1s"]);
    (0..10).for_each(|job| _ = host.draw(job, "old", 1));
    for new in 100..220 {
        host.draw(new, &new.to_string(), 1);
        for job in host.pass(1_000) {
            assert!(host.draw(job, &if job < 10 { "old".to_owned() } else { job.to_string() }, 1).is_some());
        }
    }
    assert!(host.view().waiters.iter().all(|waiter| waiter.group.as_deref() != Some("old")));
}

#[test]
fn higher_priority_goes_first_and_a_group_at_its_limit_is_skipped() {
    let mut host = Host::new(&["tokens=10/1m", "* tokens=4/1h", "gold/* tokens=9/1h", "gold/x tokens=1/1h"]);
    assert!(host.draw(1, "a", 4).is_some() && host.draw(2, "a", 1).is_none());
    assert_eq!(host.view().waiters[0].reason, "waits for 1 tokens of b; group a is at its limit");
    assert!(host.draw(3, "gold/y", 6).is_some() && host.draw(4, "c", 4).is_none());
    assert_eq!(host.send(5, ("gold/x", 0), 1, tokens(2)).unwrap_err().code, ErrorCode::TooLarge);
    assert!(host.send(6, ("gold/z", 1), 1, tokens(9)).unwrap().wait.is_some());
    assert_eq!(host.pass(60_000), [6]);
}

#[test]
fn correction_counts_once_and_in_the_right_period() {
    let mut host = Host::new(&["tokens=10/1m"]);
    let first = host.draw(1, "", 6).unwrap();
    host.pass(30_000);
    let second = host.draw(2, "", 4).unwrap();
    host.draw(3, "", 5);
    assert!(!host.correct(2, &first, 0), "the draw belongs to another lease");
    for _ in 0..2 {
        assert!(host.correct(1, &first, 2));
        host.restart();
    }
    assert_eq!((host.used(), host.pass(0)), ("6".to_owned(), vec![]));
    assert_eq!(host.pass(30_000), [3]);
    assert!(host.correct(1, &first, 0) && host.correct(2, &second, 7));
    assert!(host.draw(3, "", 5).is_none(), "an excess makes the hold worthless");
    assert_eq!((host.used(), host.pass(30_000), host.used()), ("7".to_owned(), vec![3], "3".to_owned()));
}

#[test]
fn repeated_request_pays_once_also_after_a_restart() {
    let mut host = Host::new(&["tokens=10/1m"]);
    let first = host.send(1, ("", 0), 7, tokens(10)).unwrap();
    host.draw(2, "", 1);
    host.restart();
    assert_eq!((host.send(1, ("", 0), 7, tokens(10)).unwrap(), host.used()), (first, "10".to_owned()));
    assert!(host.send(1, ("", 0), 8, tokens(10)).unwrap().wait.is_some());
}

#[test]
fn lapsed_waiter_keeps_its_seniority_and_gets_a_longer_hold() {
    let mut host = Host::new(&["tokens=1/1m"]);
    for job in 0..4 {
        host.draw(job, "", 1);
        host.pass(1);
    }
    assert_eq!(
        [host.pass(60_000), host.pass(2_000), host.pass(9_999), host.pass(1)],
        [vec![1], vec![], vec![], vec![2]]
    );
    assert!(host.draw(1, "", 1).is_none() && host.draw(2, "", 1).is_some());
    assert_eq!([host.pass(60_000), host.pass(3_999)], [vec![1], vec![]]);
    assert!(host.view().waiters[0].reason.contains("its turn"));
    host.pass(1);
    assert_eq!(host.view().waiting, 1);
}

#[test]
fn queue_without_a_free_worker_is_skipped_until_it_draws_again() {
    for groups in [1, 40] {
        let mut host = Host::new(&["tokens=1/1s"]);
        (0..100)
            .chain(SECOND_QUEUE..SECOND_QUEUE + 20)
            .for_each(|job| _ = host.draw(job, &(job % groups).to_string(), 1));
        let (mut late, mut served) = (Vec::new(), 0);
        for _ in 0..35 {
            for job in host.pass(1_000) {
                match job < SECOND_QUEUE {
                    true => late.push(job),
                    false => served += u32::from(host.draw(job, &(job % groups).to_string(), 1).is_some()),
                }
            }
        }
        assert!(served == 20 && late.len() <= 3, "{served} {late:?}");
        assert!(host.view().waiters[0].reason.ends_with("skipped until a worker is free"));
        host.draw(late[0], &(late[0] % groups).to_string(), 1);
        assert_eq!(host.pass(1_000).len(), 1);
    }
}

#[test]
fn paused_and_ended_jobs_hold_nothing() {
    let mut host = Host::new(&["tokens=1/1h"]);
    (0..500).for_each(|job| _ = host.draw(job, "", 1));
    host.pass(0);
    assert_eq!((host.pass_with(5_000, Presence::Gone), host.view().waiting), (vec![], 0));
    (1..4).for_each(|job| _ = host.draw(job, "", 1));
    assert_eq!((host.pass_with(3_600_000, Presence::Paused), host.view().waiting), (vec![1, 2, 3], 0));
}

#[test]
fn changed_rate_applies_at_once_and_remembers_the_use() {
    let mut host = Host::new(&["tokens=10/1m"]);
    assert!(host.draw(1, "", 10).is_some() && host.draw(2, "", 5).is_none() && host.draw(3, "", 9).is_none());
    host.set(&["tokens=15/1h"]);
    assert_eq!((host.used(), host.pass(0)), ("10".to_owned(), vec![2]));
    let lower = SetBudget { budget: "b".to_owned(), rates: rates(&["tokens=8/1h"]), ..SetBudget::default() };
    assert!(host.budgets.set(host.now, &lower).unwrap_err().message.contains("the cost of 1 waiting"));
    _ = host.budgets.set(host.now, &SetBudget { force: true, ..lower }).unwrap();
    assert_eq!(host.pass(0), [3]);
    assert!(host.draw(2, "", 5).is_none());
    let error = host.send(3, ("", 0), 9, tokens(9)).unwrap_err();
    assert!(
        error.message.starts_with("a cost of 9 tokens can never fit, because the budget b allows 8 per 1h")
    );
}

#[test]
fn clock_that_is_set_back_blocks_for_one_window_only() {
    let mut host = Host::new(&["tokens=1/1m"]);
    assert!(host.draw(1, "", 1).is_some() && host.draw(2, "", 1).is_none());
    host.now = Timestamp(host.now.0 - 86_400_000);
    assert_eq!([host.pass(0), host.pass(60_000)], [vec![], vec![2]]);
}

#[test]
fn deletion_counts_and_wakes_the_waiters_also_after_a_restart() {
    let mut host = Host::new(&["tokens=1/1h"]);
    (0..3).for_each(|job| _ = host.draw(job, "", 1));
    assert_eq!(host.budgets.delete(host.now, "b", false).unwrap_err().code, ErrorCode::Conflict);
    assert_eq!(host.budgets.delete(host.now, "b", true).unwrap().result, 2);
    host.restart();
    assert_eq!(host.pass(0).len(), 2);
    assert_eq!(host.send(1, ("", 0), 9, tokens(1)).unwrap_err().code, ErrorCode::NotFound);
}

#[test]
fn operators_change_outlasts_declarations_until_it_is_reset_or_applied() {
    use DeclarationOutcome::{Kept, Missing, Stored, Unchanged};
    let mut host = Host::new(&["tokens=5/1m"]);
    let limits = |host: &Host| Vec::from_iter(host.view().rates.iter().map(|it| it.amount.to_string()));
    assert_eq!(host.declare(&["calls=1/1m"], false, false), Missing);
    assert_eq!([(); 2].map(|()| host.declare(&["calls=1/1m"], false, true)), [Stored, Unchanged]);
    assert_eq!(host.declare(&["calls=2/1m"], false, false), Kept);
    assert_eq!(
        (host.declare(&["tokens=9/1m"], false, true), limits(&host).concat()),
        (Kept, "15".to_owned())
    );
    let reset = serde_json::from_value(json!({"budget": "b", "reset": [{"unit": "tokens"}]})).unwrap();
    _ = host.budgets.set(host.now, &reset).unwrap();
    assert_eq!(limits(&host), ["1", "9"]);
    host.set(&["tokens=5/1m"]);
    assert_eq!(
        (host.declare(&["tokens=7/1m"], true, true), limits(&host).concat()),
        (Stored, "17".to_owned())
    );
    let free = serde_json::from_value(json!({"budget": "b", "unlimited": [{"unit": "tokens"}]})).unwrap();
    _ = host.budgets.set(host.now, &free).unwrap();
    assert!(host.draw(1, "", 1_000).is_some());
}

#[test]
fn mistakes_are_refused_and_change_nothing() {
    let mut host = Host::new(&["tokens=5/1m"]);
    let before = host.view();
    for (name, texts, hint) in [
        ("b", &["tokens=0/1m"][..], "pause their queues"),
        ("b", &["tokens=1/1ms"], "from 100ms to 31d"),
        ("b", &["tokens=1/1m", "tokens=2/60s"], "same unit and time"),
        ("b", &["a*b tokens=1/1m"], "only at the end"),
        ("a/b", &["tokens=1/1m"], "not a valid name"),
        ("new", &[], "at least one rate"),
    ] {
        let change = SetBudget { budget: name.to_owned(), rates: rates(texts), ..SetBudget::default() };
        assert!(host.budgets.set(host.now, &change).unwrap_err().message.contains(hint), "{hint}");
    }
    for (amounts, hint) in [(json!({"token": 1}), "its units are tokens"), (json!({}), "at least one unit")] {
        let error = host.send(1, ("", 0), 1, serde_json::from_value(amounts).unwrap()).unwrap_err();
        assert!(error.message.contains(hint), "{error}");
    }
    assert_eq!(host.budgets.list(host.now, &Caller::process().grant), [before]);
}

#[test]
fn removal_of_a_rate_that_only_groups_have_must_name_one() {
    let mut host = Host::new(&["* tokens=5/1m"]);
    for member in ["unlimited", "reset"] {
        let change = serde_json::from_value(json!({"budget": "b", member: [{"unit": "tokens"}]})).unwrap();
        assert!(host.budgets.set(host.now, &change).unwrap_err().message.ends_with("such as *"));
    }
}

#[test]
fn token_for_other_queues_sees_only_the_rates() {
    let mut host = Host::new(&["tokens=1/1m"]);
    (0..2).for_each(|job| _ = host.draw(job, "tenant", 1));
    let limited = |pattern: &str| Grant { queues: vec![pattern.parse().unwrap()], ..Caller::process().grant };
    let [own, other] =
        ["q", "other"].map(|pattern| host.budgets.get(host.now, &limited(pattern), "b").unwrap());
    assert_eq!((own.waiting, own.waiters.len()), (1, 1));
    let mut unused = Host::new(&["tokens=1/1m"]).view();
    unused.rates[0].used = None;
    assert_eq!(other, unused);
}
