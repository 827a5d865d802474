//! A process that writes to a store until it is killed, and the expected content of that store.
//!
//! Batch `n` writes job `n` and sets a marker key to `n`. It also deletes older jobs: most of them soon, and
//! every tenth much later, like a failing job in a queue. The marker therefore determines the expected
//! content of the whole store.

use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use bytes::Bytes;
use windlass_core::store::{Batch, Store, Write};
use windlass_scheduler::store::cipher::{Keys, new_key};
use windlass_scheduler::store::{StoreConfig, open};

/// Environment variable with the store's directory.
const DIR: &str = "WINDLASS_TEST_WRITER_DIR";
/// Environment variable with the size of the payloads.
const PAYLOAD: &str = "WINDLASS_TEST_WRITER_PAYLOAD";
/// Environment variable that is `true` for an encrypted store.
const ENCRYPTED: &str = "WINDLASS_TEST_WRITER_ENCRYPTED";
const MARK: &[u8] = b"mark";

/// Parameters of the writer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Bytes of a payload.
    pub(crate) payload: usize,
    /// Whether the store is encrypted, and is rewritten again and again.
    pub(crate) is_encrypted: bool,
}

/// Returns the same keys in every process.
fn keys() -> Keys {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("writer-keys");
    let file = tempfile::NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
    std::fs::write(&file, new_key()).expect("the key is written");
    // The first process wins.
    let _ = file.persist_noclobber(&path);
    Keys::from_file(&path).expect("a key file")
}

impl Plan {
    /// Returns the lifetime of an ordinary job, as the number of later jobs that are written before it is
    /// deleted.
    fn window(self) -> u64 {
        (400_000 / self.payload as u64).clamp(8, 1_000)
    }

    /// Returns the lifetime of every tenth job, which imitates a failing job, as the number of later jobs
    /// that are written before it is deleted.
    fn lag(self) -> u64 {
        20 * self.window()
    }

    fn is_alive(self, job: u64, mark: u64) -> bool {
        job + self.window() > mark || (job.is_multiple_of(10) && job + self.lag() > mark)
    }

    fn value(self, job: u64) -> Bytes {
        let mut value = Vec::with_capacity(self.payload + 8);
        let mut word = job.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        while value.len() < self.payload {
            word ^= word << 13;
            word ^= word >> 7;
            word ^= word << 17;
            value.extend_from_slice(&word.to_le_bytes());
        }
        value.truncate(self.payload);
        value.into()
    }

    /// Returns a configuration with limits so small that checkpoints and segment rotations happen all the
    /// time.
    pub(crate) fn config(self, dir: &Path) -> StoreConfig {
        StoreConfig {
            segment_bytes: Some((4 * self.payload as u64).next_multiple_of(1 << 20).max(2 << 20)),
            overlay_bytes: (3 * self.payload).max(200_000),
            block_bytes: Some(8 * 1024),
            low_water_bytes: Some(0),
            rewrite_bytes_min: 8 << 20,
            keys: if self.is_encrypted { keys() } else { Keys::default() },
            ..StoreConfig::sled(dir)
        }
    }

    fn batch(self, job: u64) -> Batch {
        let mut writes = vec![
            Write::Put { key: key(job), value: self.value(job) },
            Write::Put { key: Bytes::from_static(MARK), value: Bytes::copy_from_slice(&job.to_be_bytes()) },
        ];
        for gone in [job.checked_sub(self.window()), job.checked_sub(self.lag())].into_iter().flatten() {
            if !self.is_alive(gone, job) {
                writes.push(Write::Delete { key: key(gone) });
            }
        }
        Batch { writes, ..Batch::default() }
    }

    /// Reads the number of the last stored batch from the marker key, and checks that the store contains
    /// exactly the jobs that must exist after that batch. Returns the batch number.
    pub(crate) fn check(self, store: &dyn Store) -> u64 {
        let mark = store.get(MARK).expect("the store can be read");
        let mark =
            mark.map_or(0, |value| u64::from_be_bytes(value[..].try_into().expect("a mark has eight bytes")));
        let first = mark.saturating_sub(self.lag()).max(1);
        let mut expected = (first..=mark).filter(|job| self.is_alive(*job, mark));
        let each = &mut |found: &[u8], value: Bytes| {
            let job = expected.next().expect("the store contains no deleted job");
            assert_eq!(found, &key(job)[..], "unexpected key, mark {mark}");
            assert!(value == self.value(job), "job {job} has the wrong payload");
            true
        };
        store.scan(b"j", b"k", each).expect("the store can be read");
        assert_eq!(expected.next(), None, "jobs are missing at the end, mark {mark}");
        mark
    }
}

fn key(job: u64) -> Bytes {
    [b"j", &job.to_be_bytes()[..]].concat().into()
}

/// The writer's process.
pub(crate) struct Writer {
    child: Child,
    acks: Receiver<u64>,
}

impl Writer {
    /// Starts a writer in `dir`. The process is this test binary, running only [`the_writer_process`].
    pub(crate) fn start(dir: &Path, plan: Plan) -> Writer {
        let program = std::env::current_exe().expect("the path of the test binary is known");
        let mut child = Command::new(program)
            .args(["--exact", "recovery::writer::the_writer_process", "--ignored", "--nocapture"])
            .env(DIR, dir)
            .env(ENCRYPTED, plan.is_encrypted.to_string())
            .env(PAYLOAD, plan.payload.to_string())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the test binary can be started");
        let output = BufReader::new(child.stdout.take().expect("stdout is piped"));
        /// The maximum number of buffered confirmations. The writer blocks when the buffer is full.
        const WAITING_MAX: usize = 1 << 20;
        let (sender, acks) = sync_channel(WAITING_MAX);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                match line.strip_prefix("acked ").and_then(|number| number.parse().ok()) {
                    Some(number) if sender.send(number).is_err() => break,
                    Some(_) => {}
                    None => println!("{line}"),
                }
            }
        });
        Writer { child, acks }
    }

    /// Returns the writer's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the first confirmed batch.
    pub(crate) fn first_ack(&self) -> u64 {
        self.acks.recv().expect("the writer opens the store and writes")
    }

    /// Returns the number of the last confirmed batch, or `None` if no batch has been confirmed since the
    /// previous call.
    pub(crate) fn latest(&self) -> Option<u64> {
        self.acks.try_iter().last()
    }

    /// Kills the process, and returns the last confirmed batch.
    pub(crate) fn kill(mut self) -> Option<u64> {
        self.end();
        self.acks.iter().last()
    }

    fn end(&mut self) {
        self.child.kill().expect("the writer can be killed");
        self.child.wait().expect("the writer is a child process");
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.end();
    }
}

/// Writes until it is killed, and prints the number of each batch that is durable.
#[test]
#[ignore = "other tests run this as a child process"]
fn the_writer_process() {
    let Some(dir) = std::env::var_os(DIR) else { return };
    let payload = std::env::var(PAYLOAD).ok().and_then(|bytes| bytes.parse().ok()).unwrap_or(200);
    let plan = Plan { payload, is_encrypted: std::env::var(ENCRYPTED).is_ok_and(|it| it == "true") };
    let store = open(&plan.config(Path::new(&dir))).unwrap();
    let mut job = plan.check(store.as_ref());
    let mut out = std::io::stdout();
    // Print a newline first, because the test harness has left its own output line unterminated.
    writeln!(out).unwrap();
    for round in 0_u64.. {
        if plan.is_encrypted && !store.rewrites().is_pending() {
            store.start_rewrite();
        }
        let group = 1 + round * 7 % 32;
        let batches = (job + 1..=job + group).map(|job| plan.batch(job)).collect();
        for result in store.commit(batches) {
            if let Err(error) = result {
                // A simulated power cut makes commits fail.
                writeln!(out, "the writer stops: {error}").unwrap();
                return;
            }
            job += 1;
        }
        writeln!(out, "acked {job}").unwrap();
    }
}
