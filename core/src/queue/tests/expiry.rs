//! Tests jobs that expire before a worker takes them.

use super::rules::Rules;
use crate::job::JobState;
use crate::queue::*;
use crate::time::Timestamp;

#[test]
fn an_expired_job_never_runs() {
    let mut rules = Rules::new();
    rules.enqueue(1, |spec| spec.options_mut().expires_at = Some(Timestamp(1_500)));
    assert_eq!(rules.queue.next_deadline().wall, Some(Timestamp(1_500)));
    rules.pass(500);
    assert_eq!(rules.order(1), [0u8; 0]);
    assert_eq!(rules.state(1), Some(JobState::Expired));
}

/// The order matters, because expired messages are published as dead letters in that order.
#[test]
fn jobs_with_the_same_expiry_expire_in_order_of_arrival() {
    let mut rules = Rules::new();
    for n in [3, 1, 2] {
        rules.enqueue(n, |spec| {
            let options = spec.options_mut();
            options.meta.envelope.is_dead_lettered = true;
            options.expires_at = Some(Timestamp(1_500));
        });
    }
    let outs = rules.pass(500);
    let died = outs.iter().filter_map(|out| match out {
        QueueOutput::Died(job) => Some(job.id.0[0]),
        _ => None,
    });
    assert_eq!(died.collect::<Vec<_>>(), [3, 1, 2]);
}
