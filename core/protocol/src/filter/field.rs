//! The table of all fields of the filter language, also used for help texts.

use crate::names::named_enum;

/// Help for a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldHelp {
    /// The name of the field.
    pub name: &'static str,
    /// A short description of the field.
    pub about: &'static str,
    /// An example term that uses the field.
    pub example: &'static str,
}

macro_rules! field {
    ($name:literal, $about:literal, $example:literal) => {
        FieldHelp { name: $name, about: $about, example: $example }
    };
}

/// The help for all fields of the filter language.
pub(crate) const FIELDS: &[FieldHelp] = &[
    field!("state", "the state of the job", "state:dead,retrying"),
    field!("kind", "the kind, which selects the handler", "kind:send_*"),
    field!("queue", "the name of the queue", "queue:mail"),
    field!("tag", "one of the job's tags", "tag:vip"),
    field!("id", "the id of the job", "id:01890a5d*"),
    field!("worker", "a worker that ran the job, by name or id", "worker:host-7*"),
    field!("error", "text within an error, or within the reason for the job's state", "error:\"timed out\""),
    field!("failure", "the cause of the last error, by its id", "failure:5f0c3a9d12e4b7a8"),
    field!("group", "the group of the job", "group:gold/*"),
    field!("subject", "the person whom the job's data is about", "subject:user/42"),
    field!("exchange", "the exchange that the message was published to", "exchange:amq.topic"),
    field!("routing_key", "the routing key of the message", "routing_key:orders.*"),
    field!("args", "part of the payload, or the value at a JSON path", "args.user.id:123"),
    field!("header", "the value of the named header", "header.tenant:acme"),
    field!("age", "time since the job was enqueued", "age>10m"),
    field!("took", "how long the last run has taken, once it has ended", "took>30s"),
    field!("attempt", "attempts used", "attempt>=3"),
    field!("max_attempts", "maximum number of attempts", "max_attempts:1"),
    field!("crashes", "how often a worker was lost while running the job", "crashes>0"),
    field!("priority", "the priority of the job", "priority<0"),
    field!("size", "payload size in bytes", "size>100000"),
    field!("enqueued", "when the job was enqueued", "enqueued>=2026-11-01"),
    field!("run_at", "when the job may start", "run_at<2030-01-31T09:30:00Z"),
    field!("ended", "when the job ended", "ended>2026-11-24T18:00:00Z"),
    field!("as_of", "exclude jobs enqueued or changed after this time", "as_of:2026-11-24T18:00:00Z"),
];

named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) enum TextField {
        Kind = "kind",
        Queue = "queue",
        Tag = "tag",
        Id = "id",
        Worker = "worker",
        /// Part of an error or of the job's reason, ignoring case.
        Error = "error",
        Failure = "failure",
        Group = "group",
        Exchange = "exchange",
        RoutingKey = "routing_key",
    }
}

named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) enum NumberField {
        Attempt = "attempt",
        MaxAttempts = "max_attempts",
        Crashes = "crashes",
        Priority = "priority",
        Size = "size",
        /// In milliseconds.
        Took = "took",
    }
}

named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) enum MomentField {
        Enqueued = "enqueued",
        RunAt = "run_at",
        Ended = "ended",
    }
}

/// The field that a filter term tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FilterField {
    State,
    Age,
    AsOf,
    Text(TextField),
    Number(NumberField),
    Moment(MomentField),
    Args(Vec<String>),
    Header(String),
}

impl FilterField {
    /// Finds a field by name. The names `args` and `header` may be followed by a dotted path.
    pub(super) fn of(name: &str) -> Option<FilterField> {
        if name == "subject" {
            return Some(FilterField::Header(crate::job::header::SUBJECT.to_owned()));
        }
        if let Some((first, rest)) = name.split_once('.') {
            return match first {
                "args" => path_parts(rest).map(FilterField::Args),
                _ if rest.split('.').any(str::is_empty) => None,
                // A header's name may contain dots.
                "header" => Some(FilterField::Header(rest.to_owned())),
                _ => None,
            };
        }
        let text = TextField::named(name).map(FilterField::Text);
        let number = NumberField::named(name).map(FilterField::Number);
        let instant = MomentField::named(name).map(FilterField::Moment);
        text.or(number).or(instant).or(match name {
            "state" => Some(FilterField::State),
            "age" => Some(FilterField::Age),
            "as_of" => Some(FilterField::AsOf),
            "args" => Some(FilterField::Args(Vec::new())),
            _ => None,
        })
    }
}

/// Splits a path at its dots. A part in double quotes may contain any other character.
fn path_parts(path: &str) -> Option<Vec<String>> {
    let mut is_quoted = false;
    let parts = path.split(|c| {
        is_quoted ^= c == '"';
        c == '.' && !is_quoted
    });
    let unquote = |part: &str| {
        let name = part.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(part);
        (!name.is_empty() && !name.contains('"')).then(|| name.to_owned())
    };
    parts.map(unquote).collect()
}
