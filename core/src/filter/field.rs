//! The table of all fields of the filter language, also used for help texts.

use crate::names::named_enum;

/// Help for a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldHelp {
    /// Its name.
    pub name: &'static str,
    /// Its description.
    pub about: &'static str,
    /// An example.
    pub example: &'static str,
}

macro_rules! field {
    ($name:literal, $about:literal, $example:literal) => {
        FieldHelp { name: $name, about: $about, example: $example }
    };
}

/// Every field.
pub const FIELDS: &[FieldHelp] = &[
    field!("state", "where the job stands", "state:dead,retrying"),
    field!("kind", "which handler runs it", "kind:send_*"),
    field!("queue", "its queue", "queue:mail"),
    field!("tag", "one of its labels", "tag:vip"),
    field!("id", "its id", "id:01890a5d*"),
    field!("worker", "a worker that ran it, by name or id", "worker:host-7*"),
    field!("error", "part of an error or of the reason", "error:\"timed out\""),
    field!("args", "part of the payload, or the value at a path of it", "args.user.id:123"),
    field!("header", "a header, by its name", "header.tenant:acme"),
    field!("age", "time since it was enqueued", "age>10m"),
    field!("attempt", "attempts used", "attempt>=3"),
    field!("max_attempts", "attempts it may use", "max_attempts:1"),
    field!("crashes", "workers lost with it", "crashes>0"),
    field!("priority", "its priority", "priority<0"),
    field!("size", "bytes of its payload", "size>100000"),
    field!("enqueued", "when it was enqueued", "enqueued>=2026-11-01"),
    field!("run_at", "when it may start", "run_at<2030-01-31T09:30:00Z"),
    field!("ended", "when it ended", "ended>2026-11-24T18:00:00Z"),
    field!("as_of", "a moment: what came or changed later is left out", "as_of:2026-11-24T18:00:00Z"),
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

/// A field.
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
    /// Finds a field by name; two of them are followed by a path.
    pub(super) fn of(name: &str) -> Option<FilterField> {
        if let Some((first, rest)) = name.split_once('.') {
            let path = || rest.split('.').map(str::to_owned).collect();
            return match first {
                _ if rest.split('.').any(str::is_empty) => None,
                "args" => Some(FilterField::Args(path())),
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
