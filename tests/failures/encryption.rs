//! Tests encryption with real servers: what a thief finds, conversions, rotations, and missing keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use windlass_scheduler::store::cipher::new_key;
use windlass_tests::api::Api;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, Setting, binary};

const SECRET: &str = "Lovelace";

/// A directory with the file `keys`, in which commands run.
struct Site(TempDir);

impl Site {
    fn new(keys: &[&str]) -> Result<Site> {
        let site = Site(tempfile::tempdir()?);
        site.set_keys(keys).map(|()| site)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn set_keys(&self, keys: &[&str]) -> Result<()> {
        std::fs::write(self.path("new"), keys.join("\r\n"))?;
        Ok(std::fs::rename(self.path("new"), self.path("keys"))?)
    }

    fn start(&self, dir: &str, flags: &[&str]) -> Result<Server> {
        let keys = self.path("keys");
        Server::start(self.path(dir).as_ref(), &[&["--encryption-keys-file", &keys], flags].concat())
    }

    fn output(&self, line: &str) -> Result<Output> {
        Ok(Command::new(binary()).args(line.split(' ')).current_dir(&self.0).output()?)
    }

    /// Runs a command with the keys, and returns its output.
    fn run(&self, line: &str) -> Result<String> {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).env("WINDLASS_ENCRYPTION_KEYS_FILE", "keys").current_dir(&self.0);
        windlass_tests::clients::run(&mut command)
    }

    /// Checks that a command stops, and names the key that it lacks.
    fn refuses(&self, line: &str, key: &str) -> Result<()> {
        let output = self.output(line)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && said.contains(fingerprint(key)), "{line}: {said}");
        Ok(())
    }

    fn reveals(&self, name: &str) -> bool {
        let found = files(self.path(name).as_ref());
        assert!(!found.is_empty(), "{name} has no files");
        any_contains(&found, SECRET)
    }
}

fn fingerprint(key: &str) -> &str {
    &key[6..14]
}

pub(crate) fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => std::fs::read(path).map(|bytes| (path.to_owned(), bytes)).into_iter().collect(),
    }
}

pub(crate) fn any_contains(files: &BTreeMap<PathBuf, Vec<u8>>, text: &str) -> bool {
    files.values().any(|bytes| memchr::memmem::find(bytes, text.as_bytes()).is_some())
}

/// Stores the secret in payloads of every size, a group, a header, a step, an error and a message.
fn plant(api: &Api, queue: &str) {
    let job = |payload| json!({"kind": "k", "queue": queue, "payload": payload, "headers": {"who": SECRET}});
    api.ok("POST /jobs", &job(json!(SECRET)));
    let failing = api.take_from(queue, "k");
    failing.save("address", json!(SECRET));
    failing.die(SECRET);
    api.ok("POST /jobs", &job(json!(SECRET.repeat(5_000))));
    api.ok("POST /jobs", &json!({"kind": "k", "queue": queue, "group": SECRET}));
    (0..20).for_each(|_| _ = api.ok("POST /jobs", &job(json!(SECRET))));
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    api.ok("POST /publish/a", &json!(SECRET));
}

fn planted(server: &Server, queue: &str) -> [Vec<Value>; 2] {
    let found = ["ready", "dead"].map(|state| Api::new(server.http).jobs(queue, state));
    assert_eq!(found.each_ref().map(Vec::len), [22, 1]);
    // The names of workers are not stored.
    let stored =
        |job: &Value| json!(["id", "payload", "headers", "reason", "attempt"].map(|name| &job[name]));
    found.map(|jobs| jobs.iter().map(stored).collect())
}

#[test]
fn store_backups_and_archives_reveal_nothing_and_are_restored_with_the_key() -> Result<()> {
    let key = new_key();
    let site = Site::new(&[&key])?;
    std::fs::create_dir(site.path("target"))?;
    let mut server = site.start("data", &["--backup-to", &site.path("target")])?;
    let api = Api::new(server.http);
    api.ok("PUT /namespaces/shop", &json!({}));
    plant(&api.in_namespace("shop"), "q");
    plant(&api, "q");
    let (jobs, address) = (planted(&server, "q"), server.address());
    site.run(&format!("backup full --server {address}"))?;
    site.refuses(&format!("backup none --server {address}"), &key)?;
    let url = format!("http://{}/api/v1/backup", server.http);
    windlass_tests::clients::run(Command::new("curl").args(["-sfo", &site.path("archive"), &url]))?;
    let has_bases = |_: &Value| std::fs::read_dir(site.path("target/bases")).is_ok_and(|it| it.count() == 2);
    api.until("/store", has_bases);
    plant(&api, "later");
    server.stop()?;

    let before = files(site.path("data").as_ref());
    std::fs::write(site.path("other"), new_key())?;
    for command in [
        "server --data-dir data --native 127.0.0.1:0 --http off --faktory off --gossip off",
        "doctor --data-dir data",
        "store copy data none --latest",
        "store repair data none",
        "backup none --from target",
        "backup none --from archive",
    ] {
        site.refuses(command, &key)?;
        site.refuses(&format!("{command} --encryption-keys-file other"), &key)?;
    }
    ensure!(files(site.path("data").as_ref()) == before, "a refused command has changed the store");

    for check in ["doctor --data-dir data", "store check ./target --verify"] {
        ensure!(site.run(check)?.contains(&format!("needs the key {}\n", fingerprint(&key))), "{check}");
    }
    site.run("backup continuous --from target")?;
    site.run("backup unpacked --from archive --namespace default")?;
    site.run("store copy data copy --latest")?;
    site.run("store repair data repaired --no-tokens")?;
    site.run("store copy data plain --latest --decrypt")?;
    for name in ["data", "target", "archive", "full", "continuous", "unpacked", "copy", "repaired"] {
        ensure!(!site.reveals(name), "{name} has the secret");
    }
    for name in ["full", "unpacked", "copy", "repaired"] {
        ensure!(planted(&site.start(name, &[])?, "q") == jobs, "{name}");
    }
    planted(&site.start("continuous", &[])?, "later");
    ensure!(site.reveals("plain") && planted(&Server::start(site.path("plain").as_ref(), &[])?, "q") == jobs);
    Ok(())
}

/// The steps rotate the journal, wait for checkpoints, copy values and blocks, and delete files.
#[test]
#[ignore = "long"]
fn conversion_survives_a_kill_at_each_of_its_steps() -> Result<()> {
    let site = Site::new(&[&new_key()])?;
    let (dir, keys) = (site.path("data"), site.path("keys"));
    let mut server = Server::start(dir.as_ref(), &[])?;
    plant(&Api::new(server.http), "q");
    let jobs = planted(&server, "q");
    server.stop()?;
    for step in 1.. {
        let env = vec![("WINDLASS_FAULT_POINTS".to_owned(), format!("rewrite.step=kill@{step}"))];
        let setting = Setting { env, ..Setting::default() };
        // The server may be killed before it is ready.
        let Ok(mut server) = Server::start_in(setting, dir.as_ref(), &["--encryption-keys-file", &keys])
        else {
            ensure!(step < 100, "the server does not start");
            continue;
        };
        let api = Api::new(server.http);
        let is_converted = || {
            api.send("GET /store", &[], &Value::Null)
                .is_ok_and(|it| it.body.contains(r#""is_rewriting":false"#))
        };
        while server.process().is_running()? && !is_converted() {
            std::thread::sleep(Duration::from_millis(20));
        }
        if server.process().is_running()? {
            ensure!(step > 8 && planted(&server, "q") == jobs && !site.reveals("data"), "step {step}");
            break;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn cluster_is_converted_and_rotates_its_key_while_it_serves() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let (old, new, url) = (new_key(), new_key(), postgres.url());
    let (site, lagging) = (Site::new(&[&old])?, Site::new(&[&old])?);
    let reveals = || {
        let rows =
            ["journal", "block", "directory"].map(|table| format!("SELECT data FROM windlass.{table}"));
        let found = format!(
            "SELECT count(*) FROM ({}) t WHERE position('{SECRET}' IN data) > 0",
            rows.join(" UNION ALL ")
        );
        postgres.sql(&found).map(|count| count.trim() != "0")
    };
    let mut plain = Server::start(site.path("data").as_ref(), &["--store", &url])?;
    plant(&Api::new(plain.http), "q");
    site.run(&format!("store rewrite --server {}", plain.address()))?;
    plant(&Api::new(plain.http), "r");
    let jobs = planted(&plain, "q");
    plain.stop()?;
    ensure!(reveals()?);

    let mut owner = site.start("data", &["--store", &url, "--name", "a"])?;
    let api = Api::new(owner.http);
    api.until("/store", |store| store["has_plain_data"] == false);
    plant(&api, "s");
    ensure!(!reveals()?);
    site.refuses(
        &format!("server --store {url} --native 127.0.0.1:0 --http off --faktory off --gossip off"),
        &old,
    )?;

    let seed = owner.gossip.map(|at| at.to_string()).unwrap_or_default();
    let standby = lagging.start("data", &["--store", &url, "--name", "b", "--seed", &seed])?;
    site.set_keys(&[&new, &old])?;
    let lack = format!("node b lacks the encryption key {}", fingerprint(&new));
    api.until("/alerts", |alerts| alerts.to_string().contains(&lack));
    plant(&api, "t");
    let only_new = format!("needs the key {}\n", fingerprint(&new));
    ensure!(site.run(&format!("store rewrite --server {}", owner.address()))?.contains(&only_new));
    ensure!(site.run(&format!("store check {url}"))?.contains(&only_new));
    owner.stop()?;

    // The standby tries to claim the released store at once.
    let shard = || postgres.sql("SELECT epoch, owner FROM windlass.shard WHERE id = 0");
    let released = shard()?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(shard()? == released, "a node without the key has claimed the store");
    lagging.set_keys(&[&new])?;
    let api = Api::new(standby.http);
    ensure!((0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        api.send("GET /store", &[], &Value::Null).is_ok_and(|it| it.status == 200)
    }));
    ensure!(planted(&standby, "q") == jobs && !reveals()?);
    ["r", "s", "t"].iter().for_each(|queue| _ = planted(&standby, queue));
    Ok(())
}
