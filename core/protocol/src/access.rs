//! Defines who may do what: roles, the operations they allow, and access tokens that are limited to some
//! queues. These rules do no I/O and apply on every port.
//!
//! ```text
//!   request, frame, command ──► Operation ──► Need ──► Role::allows
//!                                   │
//!                                   └──► Target ──► Grant::covers   (only for tokens limited to queues)
//! ```
//!
//! | role | may |
//! |---|---|
//! | producer | enqueue jobs, look at one job, wait for it, cancel it before it starts |
//! | [web](TokenRole::Web) | the same as producers; list, cancel and retry single jobs and workflows |
//! | worker | the same as producers; fetch jobs and report their results |
//! | support | read names, states and times, but [no data](crate::hidden); cancel and retry single jobs |
//! | viewer | read everything, change nothing |
//! | operator | the same as producers and viewers; manage queues, jobs and schedules; read the audit log |
//! | admin | everything, including access tokens |

mod operation;
mod proxy;
mod record;
mod target;
mod token_text;
mod web;

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

pub use operation::Flag;
pub(crate) use operation::Resend;
pub use record::{AccessTokenRecord, AuditRecord, decode_audit, decode_token, encode_audit, encode_token};
pub use target::Target;

pub use crate::requests::ops::Operation;
pub use token_text::{AccessTokenId, AccessTokenText, without_secrets};

pub use web::{TokenRole, plain_name};

use crate::id::{InvalidName, QueueName};
use crate::job::dead_letter::ORPHANS_QUEUE;
use crate::limits;
use crate::names::named_enum;
use crate::time::Timestamp;

/// The error message for a session whose token has ended, which is the same on every port. The libraries
/// recognise it, and then read their token file again.
pub const TOKEN_ENDED: &str = "the access token has expired or was revoked";

named_enum! {
    /// The role of an access token.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Deserialize)]
    pub enum Role {
        /// An application that enqueues jobs.
        Producer = "producer",
        /// A process that runs jobs.
        Worker = "worker",
        /// A person or program that only reads.
        Viewer = "viewer",
        /// A person who manages queues, jobs and schedules.
        Operator = "operator",
        /// Unlimited rights.
        Admin = "admin",
        /// A person who helps with single jobs, and must not see their data.
        Support = "support",
    }
}

impl Role {
    /// Returns whether the role includes a right. `Support` also needs [`Flag::Support`].
    pub fn allows(self, need: Need) -> bool {
        match need {
            Need::Known => true,
            Need::Look => true,
            Need::Read => matches!(self, Role::Support | Role::Viewer | Role::Operator | Role::Admin),
            Need::Enqueue => matches!(self, Role::Producer | Role::Worker | Role::Operator | Role::Admin),
            Need::Work => matches!(self, Role::Worker | Role::Admin),
            Need::Steer | Need::Review => matches!(self, Role::Operator | Role::Admin),
            Need::Manage => matches!(self, Role::Admin),
            Need::Replay => !matches!(self, Role::Producer | Role::Support),
            Need::Consume => matches!(self, Role::Worker | Role::Operator | Role::Admin),
        }
    }

    /// Returns whether the role may use an operation. Support is refused any that is not listed for it, so
    /// that a new one cannot reveal data.
    pub fn may(self, operation: Operation) -> bool {
        match self {
            Role::Support => operation.has(Flag::Support) || operation.need() == Need::Known,
            _ => self.allows(operation.need()),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Role, InvalidName> {
        Role::named(text).ok_or_else(|| {
            let names = Role::ALL.map(Role::name).join(", ");
            InvalidName(format!("there is no role {text:?}; the roles are {names}"))
        })
    }
}

/// The right that an operation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Need {
    /// Any valid token.
    Known,
    /// Read one job whose id is known, or wait for it.
    Look,
    /// Read lists and statistics.
    Read,
    /// Enqueue jobs.
    Enqueue,
    /// Fetch jobs and report their results.
    Work,
    /// Change queues, schedules and any job.
    Steer,
    /// Read the audit log.
    Review,
    /// Manage access tokens, make backups, and delete all data.
    Manage,
    /// Read the messages of streams, and the demand for workers.
    Replay,
    /// Store positions in streams, subscribe queues to them, remove bindings, and compare declarations.
    Consume,
}

/// Matches one queue, or all queues with a common prefix.
///
/// ```
/// use windlass_protocol::access::QueuePattern;
/// let mail: QueuePattern = "mail*".parse().unwrap();
/// assert!(mail.covers(&"mail.eu".parse().unwrap()) && !mail.covers(&"bulk".parse().unwrap()));
/// assert!("m*il".parse::<QueuePattern>().is_err());
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct QueuePattern(String);

impl QueuePattern {
    /// Whether the pattern matches the queue.
    pub fn covers(&self, queue: &QueueName) -> bool {
        self.covers_name(queue.as_str())
    }

    fn covers_name(&self, name: &str) -> bool {
        match self.0.strip_suffix('*') {
            // That queue has jobs of all others, so only a token that names it may use it.
            Some(beginning) => name.starts_with(beginning) && name != ORPHANS_QUEUE,
            None => name == self.0,
        }
    }

    /// Whether some queue matches both patterns.
    pub fn overlaps(&self, other: &QueuePattern) -> bool {
        self.covers_name(other.0.trim_end_matches('*')) || other.covers_name(self.0.trim_end_matches('*'))
    }

    /// The pattern as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for QueuePattern {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<QueuePattern, InvalidName> {
        let name = text.strip_suffix('*').unwrap_or(text);
        if name.is_empty() && text == "*" {
            return Err(InvalidName(
                "* is not a valid queue pattern; to allow all queues, omit the list of queues".to_owned(),
            ));
        }
        QueueName::new(name)?;
        // Refuse these characters in patterns. A queue whose name contains one of them can still be matched
        // by a prefix that ends before that character.
        if let Some(bad) = name.chars().find(|c| c.is_whitespace() || c.is_control() || "*,?#".contains(*c)) {
            return Err(InvalidName(format!(
                "a queue pattern cannot contain {bad:?}; give a queue name, or a prefix followed by *"
            )));
        }
        Ok(QueuePattern(text.to_owned()))
    }
}

impl TryFrom<String> for QueuePattern {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<QueuePattern, InvalidName> {
        text.parse()
    }
}

impl From<QueuePattern> for String {
    fn from(pattern: QueuePattern) -> String {
        pattern.0
    }
}

impl fmt::Display for QueuePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The rights of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The role.
    pub role: Role,
    /// The queues that the caller is limited to. Empty means all queues.
    pub queues: Vec<QueuePattern>,
    /// The topic patterns that a limited caller may subscribe to on a shared exchange. Empty means none.
    pub topics: Vec<String>,
}

impl Grant {
    /// Unlimited rights.
    pub const ALL: Grant = Grant { role: Role::Admin, queues: Vec::new(), topics: Vec::new() };

    /// Returns whether the caller is limited to some queues.
    pub fn is_limited(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Returns whether the caller may use this queue.
    pub fn covers(&self, queue: &QueueName) -> bool {
        self.queues.is_empty() || self.queues.iter().any(|pattern| pattern.covers(queue))
    }

    /// Returns whether the caller may use an exchange. The queue patterns also apply to the names of
    /// exchanges.
    pub fn covers_exchange(&self, name: &str) -> bool {
        self.queues.is_empty() || self.queues.iter().any(|pattern| pattern.covers_name(name))
    }

    /// Returns whether an exchange is in a range of names that belongs to the caller. A token names any other
    /// exchange in order to publish to it, which gives no right to the messages of other publishers.
    pub fn has_prefix_of(&self, exchange: &str) -> bool {
        self.queues.iter().any(|pattern| pattern.0.ends_with('*') && pattern.covers_name(exchange))
    }
}

/// Checks whether `grant` allows an operation. `queue` is `None` if the operation does not target a single
/// queue.
///
/// Callers limited to some queues may request lists, since the response omits other queues. They may not make
/// changes that affect more than one queue.
///
/// # Errors
/// [`AccessDenied`], whose message can be shown to the caller.
pub fn allows(grant: &Grant, operation: Operation, queue: Option<&QueueName>) -> Result<(), AccessDenied> {
    if !grant.role.may(operation) {
        return Err(AccessDenied::Role { role: grant.role, operation });
    }
    match queue {
        Some(queue) if !grant.covers(queue) => Err(AccessDenied::Queue { queue: queue.clone() }),
        None if grant.is_limited() && operation.reaches_everything() => {
            Err(AccessDenied::Limited { operation })
        }
        _ => Ok(()),
    }
}

/// Why an operation is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    /// The token's role does not allow the operation.
    #[error("a token with the role {role} does not allow {}", operation.name())]
    Role {
        /// The role.
        role: Role,
        /// The refused operation.
        operation: Operation,
    },
    /// The queue is not among those that the token is limited to.
    #[error("this token is limited to other queues and cannot access {queue}")]
    Queue {
        /// The queue.
        queue: QueueName,
    },
    /// The operation affects all queues, but the token is limited to some.
    #[error("{} affects all queues, but this token is limited to some of them", operation.name())]
    Limited {
        /// The refused operation.
        operation: Operation,
    },
}

/// How a caller was authenticated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// This process itself.
    Process,
    /// The caller was not authenticated. That is allowed while no access token exists and only this machine
    /// can reach the node.
    Anyone,
    /// The caller used the access token from the configuration.
    Root,
    /// The caller used the password of the Faktory port.
    Password,
    /// The caller used an access token from the store.
    Token(AccessTokenId),
}

/// The authenticated sender of a request, with its rights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// How the caller was authenticated.
    pub principal: Principal,
    /// The token's name, or a fixed name for callers without one.
    pub name: String,
    /// The caller's network address. Empty for calls from within this process.
    pub from: String,
    /// The caller's rights.
    pub grant: Grant,
    /// When the caller's rights expire. `None` means never.
    pub expires_at: Option<Timestamp>,
}

impl Caller {
    /// Returns the caller that represents this process. It has unlimited rights.
    pub fn process() -> Caller {
        Caller::unlimited(Principal::Process, "process")
    }

    /// Returns a caller with unlimited rights.
    pub fn unlimited(principal: Principal, name: &str) -> Caller {
        let (name, from) = (name.to_owned(), String::new());
        Caller { principal, name, from, grant: Grant::ALL, expires_at: None }
    }

    /// Returns whether this caller may continue work that `other` started, for example by acting for its
    /// worker. That requires the same token or the role admin. Any caller may continue work that was started
    /// without authentication.
    pub fn speaks_for(&self, other: &Caller) -> bool {
        let is_same = self.principal == other.principal || other.principal == Principal::Anyone;
        is_same || self.grant.role == Role::Admin
    }

    /// Sets the caller's network address.
    #[must_use]
    pub fn at(mut self, from: impl Into<String>) -> Caller {
        self.from = from.into();
        self
    }
}

named_enum! {
    /// The reason why a request was refused.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Denial {
        /// The token or password is invalid.
        Token = "token",
        /// The token is valid, but does not allow the request.
        Right = "right",
        /// The request came from a page of another site, or used an unknown host name.
        Site = "site",
    }
}

/// A refused request, as it is written to the log.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// The token's name; empty for unauthenticated clients.
    pub who: &'a str,
    /// The client's address.
    pub from: &'a str,
    /// The attempted operation and its target.
    pub what: &'a str,
    /// The reason for the refusal.
    pub why: Denial,
    /// The error message that was sent to the client.
    pub text: &'a str,
}

/// Validates a token's name.
///
/// # Errors
/// [`InvalidName`] if the name is empty or too long, contains a forbidden character, or looks like a token
/// id.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    let fits = !name.is_empty() && name.len() <= limits::TOKEN_NAME_BYTES_MAX;
    // Tokens are revoked by name or by id, so a name that looks like an id would be ambiguous.
    if fits
        && name.chars().all(|c| c.is_alphanumeric() || "-_.@/".contains(c))
        && AccessTokenId::parse(name).is_none()
    {
        return Ok(());
    }
    Err(InvalidName(format!(
        "the token name {name:?} is invalid; it must have 1 to {} bytes of letters, digits and -_.@/ \
         and must not be a token id",
        limits::TOKEN_NAME_BYTES_MAX
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(name: &str) -> QueueName {
        name.parse().unwrap()
    }

    fn grant(role: Role, queues: &[&str]) -> Grant {
        Grant { role, queues: queues.iter().map(|q| q.parse().unwrap()).collect(), topics: Vec::new() }
    }

    /// The expected rights, written independently of `Role::allows`. Each letter is the initial of a role
    /// that has the right: producer, worker, viewer, operator, admin, support.
    const EXPECTED: [(Need, &str); 8] = [
        (Need::Known, "pwvoas"),
        (Need::Look, "pwvoas"),
        (Need::Read, "voas"),
        (Need::Enqueue, "pwoa"),
        (Need::Work, "wa"),
        (Need::Steer, "oa"),
        (Need::Review, "oa"),
        (Need::Manage, "a"),
    ];

    #[test]
    fn each_role_has_exactly_the_expected_rights() {
        for (need, who) in EXPECTED {
            for role in Role::ALL {
                let letter = &role.name()[..1];
                assert_eq!(role.allows(need), who.contains(letter), "{role} {need:?}");
            }
        }
    }

    #[test]
    fn token_limited_to_some_queues_cannot_access_other_queues() {
        let limited = grant(Role::Operator, &["mail*", "bulk"]);
        for (name, covered) in
            [("mail", true), ("mail.eu", true), ("bulk", true), ("bulk2", false), ("mai", false)]
        {
            assert_eq!(limited.covers(&queue(name)), covered, "{name}");
            assert_eq!(
                allows(&limited, Operation::PauseQueue, Some(&queue(name))).is_ok(),
                covered,
                "{name}"
            );
        }
        assert!(allows(&limited, Operation::ListQueues, None).is_ok());
        assert!(matches!(allows(&limited, Operation::DrainNode, None), Err(AccessDenied::Limited { .. })));
        assert!(allows(&grant(Role::Operator, &[]), Operation::DrainNode, None).is_ok());
        assert!(matches!(
            allows(&grant(Role::Viewer, &["bulk"]), Operation::PauseQueue, Some(&queue("bulk"))),
            Err(AccessDenied::Role { .. })
        ));
    }

    #[test]
    fn prefix_does_not_cover_the_queue_for_the_dead_jobs_of_deleted_queues() {
        let covers = |pattern| grant(Role::Worker, &[pattern]).covers(&queue(ORPHANS_QUEUE));
        assert_eq!(["w*", "windlass.*", "windlass.dead"].map(covers), [false, false, true]);
    }

    #[test]
    fn invalid_patterns_roles_and_token_names_are_refused() {
        for bad in ["", "*", "a b", "a*b", "**"] {
            assert!(bad.parse::<QueuePattern>().is_err(), "{bad}");
        }
        assert!("operators".parse::<Role>().unwrap_err().0.contains("producer, worker"));
        assert!(check_name("ci@host-1").is_ok());
        for bad in ["", "two words", "x\n", &"x".repeat(65), "0123456789abcdef"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
