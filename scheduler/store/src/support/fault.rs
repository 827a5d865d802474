//! Defines fault points, which are places in the code where a test can kill or pause the process, or inject
//! an error or a panic.
//!
//! Faults are configured with an environment variable, for example
//! `WINDLASS_FAULT_POINTS="journal.after_sync=kill@3,queue.before_release=pause:500"`. Each entry names a
//! point and an action. `@3` triggers the action the third time the point is reached, and `@*` every time.
//! The default is the first time. Fault points are compiled into every build, so that tests run the shipped
//! program. When unused, they cost one relaxed atomic load per commit group or batch.
//!
//! The fault configuration is the only global state in the crate. It is global because a crash affects the
//! whole process.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The environment variable that sets the faults.
pub const VARIABLE: &str = "WINDLASS_FAULT_POINTS";
/// Maximum length of a pause, in milliseconds.
const PAUSE_MS_MAX: u64 = 600_000;

static ARMED: AtomicBool = AtomicBool::new(false);
static ORDERS: OnceLock<Vec<ArmedFault>> = OnceLock::new();

macro_rules! points {
    ($($(#[doc = $doc:literal])+ $point:ident = $name:literal, $fails:literal;)*) => {
        /// A fault point, named after its component and the step at which it is reached.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Point {
            $($(#[doc = $doc])+ $point,)*
        }

        impl Point {
            /// All fault points. A test checks that each of them is reached.
            pub const ALL: &[Point] = &[$(Point::$point),*];

            /// The name used in the environment variable.
            pub fn name(self) -> &'static str {
                match self { $(Point::$point => $name,)* }
            }

            /// Returns whether an I/O error can be injected at this point.
            pub fn can_fail(self) -> bool {
                match self { $(Point::$point => $fails,)* }
            }
        }
    };
}

points! {
    /// Before a commit group is written to the journal.
    JournalBeforeWrite = "journal.before_write", true;
    /// After a commit group is written to the journal, but before the fsync.
    JournalAfterWrite = "journal.after_write", true;
    /// After a commit group is durable, but before it is confirmed.
    JournalAfterSync = "journal.after_sync", true;
    /// When the journal switches to its next segment.
    JournalRotate = "journal.rotate", false;
    /// Before old journal segments are released.
    JournalRelease = "journal.release", false;
    /// Before a new journal segment is preallocated.
    JournalPrepare = "journal.prepare", true;
    /// After a checkpoint has made the memtable immutable.
    CheckpointBegin = "checkpoint.begin", true;
    /// After a checkpoint's new blocks are durable in sled, but before any block index refers to them.
    CheckpointAfterFlush = "checkpoint.after_flush", true;
    /// Before each step of a rewrite of the embedded store.
    RewriteStep = "rewrite.step", true;
    /// Before a checkpoint writes the new block index.
    DirectoryWrite = "directory.write", true;
    /// After the new block index is written, while the manifest still names the old index.
    CheckpointBeforeManifest = "checkpoint.before_manifest", true;
    /// After the manifest names the new block index, but before any old data is released.
    CheckpointAfterManifest = "checkpoint.after_manifest", false;
    /// During startup, after the journal is replayed and before anything is written.
    OpenReplayed = "open.replayed", true;
    /// During startup, after the new epoch is durable and before leftover data is removed.
    OpenAnnounced = "open.announced", true;
    /// During a graceful shutdown, before the end of the journal is recorded.
    CloseBegin = "close.begin", false;
    /// After a group commit, but before the queues are notified of the result.
    WriterBeforeTell = "writer.before_tell", false;
    /// Before a queue submits its batches to the store writer.
    QueueBeforeSubmit = "queue.before_submit", false;
    /// After a queue learns that its batches are durable, but before it sends any response.
    QueueBeforeRelease = "queue.before_release", false;
    /// Before a session sends responses or deliveries.
    SessionBeforeWrite = "session.before_write", true;
    /// After a session has sent responses or deliveries.
    SessionAfterWrite = "session.after_write", true;
    /// After messages for several queues are durable, but before any of the queues has received them.
    TransferAfterCommit = "transfer.after_commit", false;
    /// When a schedule is due, before it fires.
    ScheduleBeforeFire = "schedule.before_fire", false;
    /// After a schedule's firing is durable, but before its in-memory state is updated.
    ScheduleAfterCommit = "schedule.after_commit", false;
    /// After the jobs of an outbox's rows are durable, but before the rows are deleted.
    OutboxBeforeDelete = "outbox.before_delete", false;
    /// After the rows of an outbox are deleted.
    OutboxAfterDelete = "outbox.after_delete", false;
    /// After a round of the workflow coordinator is planned, but before it is committed.
    WorkflowBeforeCommit = "workflow.before_commit", false;
    /// After a round of the workflow coordinator is durable, but before its answers and chores.
    WorkflowAfterCommit = "workflow.after_commit", false;
}

/// The action to take when a fault point is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultAction {
    Kill,
    Pause(Duration),
    Error(io::ErrorKind),
    Panic,
}

#[derive(Debug)]
struct ArmedFault {
    point: Point,
    action: FaultAction,
    /// The occurrence that triggers the action, counting from 1. `None` means every occurrence.
    at: Option<u64>,
    passed: AtomicU64,
}

/// The error returned when the fault point configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{VARIABLE}: {0}")]
pub struct BadFaults(String);

/// Enables the faults listed in the environment variable and logs a warning if there are any. Returns the
/// number of faults.
///
/// # Errors
/// Fails if the variable's value is invalid. The error suggests a correction.
pub fn arm_from_environment() -> Result<usize, BadFaults> {
    let Ok(text) = std::env::var(VARIABLE) else { return Ok(0) };
    let orders = parse(&text)?;
    let count = orders.len();
    if count > 0 && ORDERS.set(orders).is_ok() {
        tracing::warn!(points = text, "FAULT POINTS ARE ARMED: this process will fail on purpose");
        ARMED.store(true, Ordering::Relaxed);
    }
    Ok(count)
}

/// Runs any fault configured for `point`, which must be a point where errors cannot be injected.
pub fn pass(point: Point) {
    if ARMED.load(Ordering::Relaxed) {
        // `act` cannot fail here, because the parser rejects the `error` action for such a point.
        let _ = act(point);
    }
}

/// Runs any fault configured for `point`.
///
/// # Errors
/// Returns the injected error, if one is configured.
pub fn pass_or_fail(point: Point) -> io::Result<()> {
    if ARMED.load(Ordering::Relaxed) { act(point) } else { Ok(()) }
}

#[cold]
fn act(point: Point) -> io::Result<()> {
    for order in ORDERS.get().into_iter().flatten().filter(|order| order.point == point) {
        let passing = order.passed.fetch_add(1, Ordering::Relaxed) + 1;
        if order.at.is_some_and(|at| at != passing) {
            continue;
        }
        tracing::warn!(point = point.name(), action = ?order.action, passing, "fault point");
        match order.action {
            FaultAction::Kill => kill(),
            FaultAction::Pause(time) => std::thread::sleep(time),
            FaultAction::Error(kind) => {
                return Err(io::Error::new(kind, format!("injected at fault point {}", point.name())));
            }
            FaultAction::Panic => panic!("injected at fault point {}", point.name()),
        }
    }
    Ok(())
}

/// Kills the process like `kill -9`, without running destructors or flushing anything.
fn kill() {
    // Fall back to `abort` if the process is not allowed to signal itself.
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    std::process::abort();
}

/// Parses a list of faults without arming them. This is the entry point for fuzzing.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match parse(&text) {
        Ok(faults) => assert!(faults.len() <= text.matches('=').count()),
        Err(error) => assert!(error.0.len() <= 2_000 + 8 * text.len(), "{error}"),
    }
}

fn parse(text: &str) -> Result<Vec<ArmedFault>, BadFaults> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(parse_one).collect()
}

fn parse_one(text: &str) -> Result<ArmedFault, BadFaults> {
    let bad = |why: String| Err(BadFaults(why));
    let Some((name, rest)) = text.split_once('=') else {
        return bad(format!(
            "{text:?} must have the form point=action@occurrence, such as journal.after_sync=kill@3"
        ));
    };
    let Some(point) = Point::ALL.iter().copied().find(|point| point.name() == name.trim()) else {
        let names: Vec<_> = Point::ALL.iter().map(|point| point.name()).collect();
        return bad(format!("unknown fault point {name:?}; the valid points are {}", names.join(", ")));
    };
    let (action, at) = rest.split_once('@').unwrap_or((rest, "1"));
    let at = match at.trim() {
        "*" => None,
        number => match number.parse::<u64>() {
            Ok(at) if at > 0 => Some(at),
            _ => {
                return bad(format!(
                    "invalid occurrence {number:?}; write a number from 1, or * for every time"
                ));
            }
        },
    };
    let (word, detail) = action.trim().split_once(':').unwrap_or((action.trim(), ""));
    let action = match (word, detail) {
        ("kill", "") => FaultAction::Kill,
        ("panic", "") => FaultAction::Panic,
        ("error", "" | "io") => FaultAction::Error(io::ErrorKind::Other),
        ("error", "full") => FaultAction::Error(io::ErrorKind::StorageFull),
        ("pause", ms) => match ms.parse::<u64>() {
            Ok(ms) if ms <= PAUSE_MS_MAX => FaultAction::Pause(Duration::from_millis(ms)),
            _ => {
                return bad(format!(
                    "invalid pause {ms:?}; specify a number of milliseconds up to {PAUSE_MS_MAX}"
                ));
            }
        },
        _ => {
            return bad(format!(
                "unknown fault action {action:?}; write kill, panic, pause:MS, error or error:full"
            ));
        }
    };
    if matches!(action, FaultAction::Error(_)) && !point.can_fail() {
        return bad(format!(
            "an error cannot be injected at {}; write kill, panic or pause:MS",
            point.name()
        ));
    }
    Ok(ArmedFault { point, action, at, passed: AtomicU64::new(0) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_list_is_parsed() {
        let orders =
            parse("journal.after_sync=kill@3, queue.before_release=pause:500, open.replayed=error:full@*")
                .unwrap();
        let read: Vec<_> = orders.iter().map(|o| (o.point, o.action, o.at)).collect();
        assert_eq!(
            read,
            [
                (Point::JournalAfterSync, FaultAction::Kill, Some(3)),
                (Point::QueueBeforeRelease, FaultAction::Pause(Duration::from_millis(500)), Some(1)),
                (Point::OpenReplayed, FaultAction::Error(io::ErrorKind::StorageFull), None)
            ]
        );
        assert!(parse("").unwrap().is_empty());
    }

    #[test]
    fn invalid_fault_list_is_rejected_with_a_hint() {
        let cases = [
            ("journal.aftersync=kill", "journal.after_sync"),
            ("journal.after_sync", "point=action"),
            ("journal.after_sync=explode", "write kill"),
            ("journal.after_sync=kill@0", "from 1"),
            ("journal.after_sync=pause:long", "milliseconds"),
            ("queue.before_submit=error", "cannot be injected"),
        ];
        for (text, advice) in cases {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(advice) && error.starts_with(VARIABLE), "{text}: {error}");
        }
    }

    #[test]
    fn fault_point_names_are_unique() {
        let mut names: Vec<_> = Point::ALL.iter().map(|point| point.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Point::ALL.len());
    }

    #[test]
    fn fault_points_do_nothing_unless_enabled() {
        pass(Point::QueueBeforeSubmit);
        assert!(pass_or_fail(Point::JournalBeforeWrite).is_ok());
    }
}
