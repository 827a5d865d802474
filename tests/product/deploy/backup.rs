//! Runs the manual's backup and restore commands unchanged. The data directory is behind a symbolic link,
//! which is how systemd sets it up for a service with its own user.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use windlass_tests::http;
use windlass_tests::process::{Server, binary};

use crate::deploy::files::{self, MANUAL};

/// The user id of the service. It is used only if the test runs as root.
const SERVICE: u32 = 61_234;

/// The directory layout of the manual's example, in a temporary directory.
struct Machine {
    dir: tempfile::TempDir,
}

impl Machine {
    fn new() -> Machine {
        let machine = Machine { dir: tempfile::tempdir().expect("the directory is created") };
        let own = machine.dir.path().join("lib/private/windlass");
        fs::create_dir_all(&own).expect("the path is created");
        fs::create_dir(machine.dir.path().join("kept")).expect("the path is created");
        if is_root() {
            chown(&own, Some(SERVICE), Some(SERVICE)).expect("root can change the owner");
        }
        symlink("private/windlass", machine.data()).expect("the path is created");
        machine
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("lib/windlass")
    }

    /// Runs shell lines from the manual, with `systemctl` stubbed out.
    fn run(&self, lines: &str) {
        let kept = self.dir.path().join("kept");
        let lines = lines.replace("/backup", kept.to_str().expect("UTF-8"));
        let lines = lines.replace("/var/lib/windlass", self.data().to_str().expect("UTF-8"));
        let program = binary().display();
        let script = format!("set -eu\nsystemctl() {{ :; }}\nwindlass() {{ '{program}' \"$@\"; }}\n{lines}");
        let output = Command::new("sh").args(["-c", &script]).output().expect("sh can be started");
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Starts the server, enqueues `jobs` jobs and stops it. Returns the number of ready jobs.
    fn serve(&self, jobs: usize) -> u64 {
        let mut server = Server::start(&self.data(), &[]).expect("the server starts");
        for _ in 0..jobs {
            let (status, body) =
                http::post(server.http, "/api/v1/jobs", r#"{"kind":"k"}"#).expect("the server responds");
            assert_eq!(status, 201, "{body}");
        }
        let queues =
            http::send(server.http, "GET", "/api/v1/queues", &[], &[]).expect("the server responds").json();
        server.stop().expect("the server shuts down cleanly");
        assert_eq!(
            foreign_files(&self.data().join(".")),
            Vec::<PathBuf>::new(),
            "these files do not belong to the service's user"
        );
        queues[0]["counts"]["ready"].as_u64().unwrap_or(0)
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns the files below `dir` whose owner differs from that of `dir`.
fn foreign_files(dir: &Path) -> Vec<PathBuf> {
    let owner = fs::metadata(dir).expect("the directory exists").uid();
    let mut found = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).expect("the directory is readable") {
            let path = entry.expect("an entry").path();
            let metadata = fs::symlink_metadata(&path).expect("the file exists");
            if metadata.is_dir() {
                open.push(path.clone());
            }
            if metadata.uid() != owner {
                found.push(path);
            }
        }
    }
    found
}

/// Returns the first shell block of the manual that contains the text `with`.
fn block(with: &str) -> String {
    let manual = files::read(MANUAL).text;
    let blocks = manual.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut found = blocks.filter(|block| block.contains(with));
    let block = found.next().unwrap_or_else(|| panic!("{MANUAL} has no shell block with {with}"));
    block.to_owned()
}

#[test]
fn documented_tar_backup_can_be_restored() {
    let machine = Machine::new();
    assert_eq!(machine.serve(3), 3);
    machine.run(&block("tar -C /var/lib/windlass -cf"));
    assert_eq!(machine.serve(1), 4);
    machine.run(&block("tar -C /var/lib/windlass -xf"));
    assert_eq!(machine.serve(0), 3);
}

#[test]
fn backup_made_with_the_store_copy_command_can_be_restored() {
    let machine = Machine::new();
    assert_eq!(machine.serve(3), 3);
    machine.run("windlass store copy /var/lib/windlass /backup/windlass");
    assert_eq!(machine.serve(1), 4);
    machine.run("rm -r /var/lib/windlass/*\nwindlass store copy /backup/windlass /var/lib/windlass");
    assert_eq!(machine.serve(0), 3);
}

#[test]
fn documented_online_backup_can_be_restored() {
    let machine = Machine::new();
    assert_eq!(machine.serve(3), 3);
    let server = Server::start(&machine.data(), &[]).expect("the server starts");
    let command = block("windlass backup /backup/monday");
    machine.run(&format!("export WINDLASS_SERVER={}\n{command}", server.address()));
    drop(server);
    assert_eq!(machine.serve(1), 4);
    machine.run(&block("windlass store copy /backup/monday /var/lib/windlass"));
    assert_eq!(machine.serve(0), 3);
}
