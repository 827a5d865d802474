//! Limits how many workers may join the gossip. The module does no I/O and takes the time as an argument.
//!
//! Every gossip message lists all members in one datagram, so their number must be bounded. Workers over the
//! limit are not given the gossip address. Like workers behind a firewall, they are monitored only through
//! their heartbeats.

use std::collections::BTreeMap;

use windlass_core::time::Mono;

use super::facts;
use super::membership::Membership;

/// Maximum number of workers in the gossip.
pub const GOSSIP_WORKERS_MAX: usize = 500;
/// Maximum number of members listed in a gossip message, including those that died in the last few minutes.
/// The list then takes about half of a datagram (65,507 bytes), which leaves the rest for changed values.
pub(super) const KNOWN_MAX: usize = 1_000;
/// Time after which an invitation expires if the worker has not joined, in milliseconds.
const INVITATION_MS: u64 = 10_000;

/// Workers that were given the gossip address but have not joined yet. They count towards the limit, because
/// after a restart workers connect faster than the gossip reports them as members.
#[derive(Debug, Default)]
pub(super) struct Invitations(BTreeMap<String, Mono>);

impl Invitations {
    /// Returns whether the worker may join. A worker that is already a member is always allowed.
    pub(super) fn invite(&mut self, id: &str, membership: &Membership, now: Mono) -> bool {
        if membership.live.contains_key(id) {
            return true;
        }
        self.0
            .retain(|id, at| now.0.saturating_sub(at.0) < INVITATION_MS && !membership.live.contains_key(id));
        let workers = membership.live.values().filter(|member| member.role != facts::SERVER).count();
        let has_room =
            workers + self.0.len() < GOSSIP_WORKERS_MAX && membership.known + self.0.len() < KNOWN_MAX;
        let invited = has_room || self.0.contains_key(id);
        if invited {
            self.0.insert(id.to_owned(), now);
        }
        invited
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::time::{Now, Timestamp};

    use super::super::membership::MemberFacts;
    use super::*;

    fn membership(workers: usize, known: usize) -> Membership {
        let member_facts = |n: usize| MemberFacts {
            id: format!("old-{n}"),
            addr: "127.0.0.1:7422".parse().expect("an address"),
            facts: [("role".to_owned(), "worker".to_owned())].into(),
        };
        let now = Now { wall: Timestamp(0), mono: Mono(0) };
        Membership { known, ..Membership::default().update((0..workers).map(member_facts).collect(), now) }
    }

    fn invited(invitations: &mut Invitations, membership: &Membership, count: usize, now: Mono) -> usize {
        (0..count).filter(|n| invitations.invite(&format!("new-{n}"), membership, now)).count()
    }

    #[test]
    fn admitted_workers_count_towards_the_gossip_member_limit_before_they_join() {
        let mut invitations = Invitations::default();
        assert_eq!(invited(&mut invitations, &membership(0, 1), 3_000, Mono(0)), GOSSIP_WORKERS_MAX);
        assert!(invitations.invite("new-0", &membership(0, 1), Mono(1)), "an invited worker may ask again");
        assert!(!invitations.invite("another", &membership(0, 1), Mono(INVITATION_MS - 1)));
        assert!(
            invitations.invite("another", &membership(0, 1), Mono(INVITATION_MS)),
            "the unused invitations have expired"
        );
    }

    #[test]
    fn gossip_at_its_member_limit_admits_existing_members_but_no_new_workers() {
        let full = membership(GOSSIP_WORKERS_MAX, GOSSIP_WORKERS_MAX + 1);
        let mut invitations = Invitations::default();
        assert!(invitations.invite("old-0", &full, Mono(0)));
        assert_eq!(invited(&mut invitations, &full, 9, Mono(0)), 0);
        let after_many_restarts = membership(100, KNOWN_MAX - 5);
        assert_eq!(invited(&mut invitations, &after_many_restarts, 9, Mono(0)), 5);
    }
}
