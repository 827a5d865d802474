//! Parses a line into a Faktory command. Verbs are case-sensitive. Extra text after a verb that takes no
//! argument is ignored.

/// A command with its argument, still as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FaktoryCommand<'a> {
    /// `HELLO`: identifies the client. It is allowed only as the first command.
    Hello(&'a str),
    /// `PUSH`: enqueues one job.
    Push(&'a str),
    /// `PUSHB`: enqueues an array of jobs.
    PushMany(&'a str),
    /// `FETCH`: reserves a job from the first of these queues that has one.
    Fetch(Vec<&'a str>),
    /// `FETCH` with no argument and no trailing space, which is an error. `FETCH` followed by a space is
    /// parsed as a fetch from an empty list of queues.
    FetchNothing,
    /// `ACK`: reports that a job succeeded.
    Ack(&'a str),
    /// `FAIL`: reports that a job failed.
    Fail(&'a str),
    /// `BEAT`: a worker's heartbeat.
    Beat(&'a str),
    /// `INFO`: requests server statistics.
    Info,
    /// `FLUSH`: deletes all jobs.
    Flush,
    /// `QUEUE`: pauses, resumes or removes queues, or reports their latency.
    Queue(&'a str),
    /// `MUTATE`: changes scheduled, retrying or dead jobs in bulk.
    Mutate(&'a str),
    /// `BATCH`: a Faktory Enterprise command, which gets a specific error.
    Batch,
    /// `TRACK`: a Faktory Enterprise command, which gets a specific error.
    Track,
    /// `END`: the client is closing the connection.
    End,
    /// A command that requires an argument but was sent without one.
    Bare(&'a str),
    /// An unknown verb.
    Unknown(&'a str),
}

impl<'a> FaktoryCommand<'a> {
    /// Parses a line.
    pub(super) fn read(line: &'a str) -> FaktoryCommand<'a> {
        let (verb, rest) = line.split_once(' ').map_or((line, None), |(verb, rest)| (verb, Some(rest)));
        let with = |make: fn(&'a str) -> FaktoryCommand<'a>| match rest.map(str::trim) {
            None | Some("") => FaktoryCommand::Bare(verb),
            Some(text) => make(text),
        };
        match verb {
            "HELLO" => with(FaktoryCommand::Hello),
            "PUSH" => with(FaktoryCommand::Push),
            "PUSHB" => with(FaktoryCommand::PushMany),
            "FETCH" => rest.map_or(FaktoryCommand::FetchNothing, |names| {
                FaktoryCommand::Fetch(names.split_whitespace().collect())
            }),
            "ACK" => with(FaktoryCommand::Ack),
            "FAIL" => with(FaktoryCommand::Fail),
            "BEAT" => with(FaktoryCommand::Beat),
            "INFO" => FaktoryCommand::Info,
            "FLUSH" => FaktoryCommand::Flush,
            "QUEUE" => with(FaktoryCommand::Queue),
            "MUTATE" => with(FaktoryCommand::Mutate),
            "BATCH" => FaktoryCommand::Batch,
            "TRACK" => FaktoryCommand::Track,
            "END" => FaktoryCommand::End,
            _ => FaktoryCommand::Unknown(verb),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_split_into_verb_and_argument() {
        assert_eq!(FaktoryCommand::read("PUSH {\"a\": 1} "), FaktoryCommand::Push("{\"a\": 1}"));
        assert_eq!(FaktoryCommand::read("FETCH a  b"), FaktoryCommand::Fetch(vec!["a", "b"]));
        assert_eq!(FaktoryCommand::read("FETCH "), FaktoryCommand::Fetch(vec![]));
        assert_eq!(FaktoryCommand::read("FETCH"), FaktoryCommand::FetchNothing);
        assert_eq!(FaktoryCommand::read("FLUSH now"), FaktoryCommand::Flush);
        assert_eq!(FaktoryCommand::read("ACK"), FaktoryCommand::Bare("ACK"));
        assert_eq!(FaktoryCommand::read("ACK  "), FaktoryCommand::Bare("ACK"));
        assert_eq!(FaktoryCommand::read("push {}"), FaktoryCommand::Unknown("push"));
        assert_eq!(FaktoryCommand::read(""), FaktoryCommand::Unknown(""));
    }
}
