//! Tests that a restore revives no revoked token, lowers no fencing token, and repeats no firing.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_core::schedule::decode_schedule;
use windlass_core::store::keys::schedule_key;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::api::{Api, text};
use windlass_tests::http;
use windlass_tests::process::Server;

use super::{expect, windlass};

/// A stopped server that has run on after its backups, which are `full`, `archive` and `target`.
struct Original {
    server: Server,
    dir: tempfile::TempDir,
    /// The secrets of a token that is still valid, and of a plain and a cluster token that were revoked.
    secrets: [String; 3],
    /// A time at which the continuous backup has all tokens.
    before: String,
    last_firing: u64,
    last_epoch: u64,
}

fn epoch(api: &Api) -> Result<u64> {
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "fenced"}));
    let fetched = api.ok("POST /fetch", &json!({"queues": ["fenced"]}));
    fetched["jobs"][0]["token"]["epoch"].as_u64().context("no job")
}

/// Waits until the schedule has fired twice more, and returns the last time.
fn wait_for_firings(api: &Api) -> Option<u64> {
    let wanted = api.get("/schedules/tick")["fired_total"].as_u64().map(|count| count + 2);
    api.until("/schedules/tick", |it| it["fired_total"].as_u64() >= wanted)["last_fired"].as_u64()
}

impl Original {
    fn new() -> Result<Original> {
        let dir = tempfile::tempdir()?;
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::create_dir(path("target"))?;
        let flags = ["--backup-to", &path("target"), "--backup-interval", "100ms"];
        let mut server = Server::start(Path::new(&path("data")), &flags)?;
        let create = |api: &Api, route, name| {
            text(&api.ok(route, &json!({"name": name, "role": "admin"}))["secret"]).to_owned()
        };
        let own = create(&Api::new(server.http), "POST /tokens", "own");
        let api = Api::new(server.http).with_token(&own);
        let revoked = [create(&api, "POST /tokens", "leaked"), create(&api, "POST /cluster/tokens", "ops")];
        api.ok("PUT /schedules/tick", &json!({"kind": "k", "every_ms": 1_000}));
        server.setting.env.push(("WINDLASS_ACCESS_TOKEN".to_owned(), own.clone()));
        expect(&windlass(&server, &format!("backup {}", path("full")))?, 0, "verified")?;
        let (mut download, bearer) =
            (std::process::Command::new("curl"), format!("Authorization: Bearer {own}"));
        download.args(["-sf", "--noproxy", "*", "-H", &bearer, "-o", &path("archive")]);
        ensure!(download.arg(format!("http://{}/api/v1/backup", server.http)).status()?.success());
        let before =
            windlass_core::time::Timestamp(wait_for_firings(&api).context("no firing")?).to_rfc3339();
        for name in ["leaked", "ops"] {
            api.ok(&format!("DELETE /tokens/{name}"), &Value::Null);
        }
        for _ in 0..8 {
            server.stop()?;
            server.restart()?;
        }
        let (last_firing, last_epoch) = (wait_for_firings(&api).context("no firing")?, epoch(&api)?);
        server.stop()?;
        let [leaked, ops] = revoked;
        Ok(Original { server, dir, secrets: [own, leaked, ops], before, last_firing, last_epoch })
    }

    /// Runs a command, in which `~` is the test's directory.
    fn run(&self, line: &str, code: i32, mentions: &str) -> Result<()> {
        let line = line.replace('~', &self.dir.path().to_string_lossy());
        expect(&windlass(&self.server, &line)?, code, mentions)
    }

    /// Checks the store in `~/new`, and removes it.
    fn check(&self, valid: [bool; 3]) -> Result<()> {
        let new = self.dir.path().join("new");
        let record =
            store::open(&StoreConfig::sled(&new))?.get(&schedule_key("tick"))?.context("no schedule")?;
        ensure!(decode_schedule(&record)?.dealt_until.0 >= self.last_firing, "a firing would be repeated");
        let mut server = Server::start(&new, &["--require-store"])?;
        let apis = self.secrets.each_ref().map(|secret| Api::new(server.http).with_token(secret));
        let accepted = apis.each_ref().map(|api| api.answer("GET /queues", &Value::Null).status == 200);
        ensure!(accepted == valid && http::get(server.http, "/api/v1/queues")?.0 == 401, "{accepted:?}");
        ensure!(!valid[0] || epoch(&apis[0])? > self.last_epoch, "the fencing tokens are lower");
        server.stop()?;
        Ok(std::fs::remove_dir_all(new)?)
    }
}

#[test]
fn management_stays_reserved_if_a_restore_leaves_out_the_cluster_admin() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [data, backup, new] =
        ["data", "backup", "new"].map(|name| dir.path().join(name).display().to_string());
    let mut server = Server::start(Path::new(&data), &[])?;
    let create = |api: &Api, route, name| {
        text(&api.ok(route, &json!({"name": name, "role": "admin"}))["secret"]).to_owned()
    };
    let own = create(&Api::new(server.http), "POST /tokens", "own");
    let first = create(&Api::new(server.http).with_token(&own), "POST /cluster/tokens", "first");
    let api = Api::new(server.http).with_token(&first);
    api.ok("PUT /namespaces/shop", &json!({}));
    server.setting.env.push(("WINDLASS_ACCESS_TOKEN".to_owned(), first.clone()));
    expect(&windlass(&server, &format!("backup {backup}"))?, 0, "verified")?;
    api.with_token(&create(&api, "POST /cluster/tokens", "second")).ok("DELETE /tokens/first", &Value::Null);
    server.stop()?;
    expect(
        &windlass(&server, &format!("store copy {backup} {new} --replaces {data}"))?,
        0,
        "left out: first",
    )?;

    let restored = Server::start(Path::new(&new), &[])?;
    let api = Api::new(restored.http);
    ensure!(api.with_token(&first).answer("GET /queues", &Value::Null).status == 401);
    let refusal = api.with_token(&own).refused("DELETE /namespaces/shop", &Value::Null, "denied");
    ensure!(refusal.contains("--admin-token-file"), "{refusal}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn every_restore_keeps_revocations_firings_and_fencing_tokens() -> Result<()> {
    let original = Original::new()?;
    for restore in ["store copy ~/full ~/new", "backup ~/new --from ~/archive"] {
        original.run(restore, 2, "may have been revoked since the backup")?;
        ensure!(!original.dir.path().join("new").exists());
        for (flag, mentions, valid) in [
            ("--replaces ~/data", "left out: leaked, ops", [true, false, false]),
            ("--without-tokens", "--admin-token-file", [false; 3]),
            ("--keep-tokens", "may have fired them: tick", [true; 3]),
        ] {
            original.run(&format!("{restore} {flag}"), 0, mentions)?;
            original.check(valid).with_context(|| format!("{restore} {flag}"))?;
        }
    }
    for restore in [
        format!("backup ~/new --from ~/target --at {}", original.before).as_str(),
        "backup ~/new --from ~/target",
        "store copy ~/data ~/new --latest",
    ] {
        original.run(restore, 0, "")?;
        original.check([true, false, false]).with_context(|| restore.to_owned())?;
    }
    Ok(())
}
