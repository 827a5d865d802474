//! Goal: the steps of the manual work for an administrator who is no superuser, as on a managed service.
//! Method: the SQL, the line for `pg_hba.conf` and the flags are taken from the page, and a server is started
//! with each result.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::TempDir;
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::certs::{Authority, Signed};
use windlass_tests::clients::run;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until_blocking;

const PAGE: &str = include_str!("../../../docs/operations/postgresql.md");

/// Returns the block or span of code in `text` that begins with `start`.
fn code_in<'a>(text: &'a str, start: &str) -> Result<&'a str> {
    let mut pieces = text.split('`').skip(1).step_by(2).map(|code| code.trim_start_matches("sql\n"));
    pieces.find(|code| code.starts_with(start)).with_context(|| format!("the page has no `{start}`"))
}

/// Enqueues a job, and retries while the server reconnects to its database.
#[track_caller]
pub(super) fn enqueue(server: &Server) {
    until_blocking("a job is accepted", TIMEOUT, || {
        Api::new(server.http)
            .send("POST /jobs", &[], &json!({"kind": "k"}))
            .ok()
            .filter(|it| it.status == 201)
    });
}

/// Turns TLS on, with a certificate for 127.0.0.1.
pub(super) fn offer_tls(postgres: &Postgres) -> Result<Authority> {
    let authority = Authority::new();
    authority.sign(&Signed { names: &["127.0.0.1"], common_name: "database", expired: false });
    postgres
        .offer_tls(&std::fs::read_to_string(authority.cert())?, &std::fs::read_to_string(authority.key())?)?;
    Ok(authority)
}

/// A server with a database `shop` and its owner `admin`, who has followed the first steps of the page.
struct Service {
    postgres: Postgres,
    authority: Authority,
    dir: TempDir,
}

impl Service {
    fn set_up(postgres: Postgres) -> Result<Service> {
        let service = Service { authority: offer_tls(&postgres)?, postgres, dir: tempfile::tempdir()? };
        let rule = code_in(PAGE, "hostssl ")?.replace("10.0.0.0", "127.0.0.0");
        let shared = rule.replacen("windlass", "shop", 1);
        service
            .postgres
            .sql("CREATE ROLE provider LOGIN SUPERUSER; CREATE ROLE admin LOGIN CREATEROLE CREATEDB")?;
        let rules = format!("host all provider,admin all trust\n{rule}\n{shared}\n");
        std::fs::write(service.postgres.sql("SHOW hba_file")?, rules)?;
        // The harness has used the names of the page.
        let clear =
            "ALTER ROLE windlass RENAME TO postgres; DROP DATABASE windlass (FORCE); SELECT pg_reload_conf()";
        service.sql("provider", "postgres", clear)?;
        service.sql("admin", "postgres", "CREATE DATABASE shop")?;
        service.sql("admin", "shop", code_in(PAGE, "CREATE ROLE windlass LOGIN")?)?;
        Ok(service)
    }

    /// Runs a script, in which each password is `first`.
    fn sql(&self, user: &str, database: &str, script: &str) -> Result<()> {
        let file = self.dir.path().join("script.sql");
        std::fs::write(&file, script.replace('…', "first"))?;
        self.postgres.sql_file(&format!("user={user} dbname={database}"), &file)
    }

    /// Returns a URL with the options that Neon's have.
    fn url(&self, user: &str, database: &str) -> String {
        let (address, ca) = (self.postgres.address(), self.authority.ca());
        let options = format!("sslmode=require&channel_binding=require&sslrootcert={}", ca.display());
        format!("postgresql://{user}:first@{address}/{database}?{options}")
    }

    fn write_store_file(&self, url: &str) -> Result<PathBuf> {
        let file = self.dir.path().join("store");
        std::fs::write(&file, url)?;
        Ok(file)
    }

    fn start_node(&self, url: &str, flags: &[&str]) -> Result<Server> {
        let file = self.write_store_file(url)?;
        let server =
            Server::start(self.dir.path(), &[&["--store-file", &file.to_string_lossy()], flags].concat())?;
        enqueue(&server);
        Ok(server)
    }

    /// Changes the password of a running node's role by way of a second role, and back.
    fn rotate(&self, server: &Server, role: &str) -> Result<()> {
        let second = format!("{role}2");
        self.sql("admin", "windlass", &code_in(PAGE, "CREATE ROLE windlass2")?.replace("windlass", role))?;
        for (old, new) in [(role, second.as_str()), (second.as_str(), role)] {
            let url = self.url(new, "windlass");
            store(&url, &["check"])?;
            self.write_store_file(&url)?;
            self.sql(
                "admin",
                "windlass",
                &code_in(PAGE, "ALTER ROLE windlass PASSWORD")?.replace("windlass", old),
            )?;
            ensure!(store(&self.url(old, "windlass"), &["check"]).is_err(), "the old password still works");
            let disconnect = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename";
            self.sql("provider", "windlass", &format!("{disconnect} = '{old}'"))?;
            enqueue(server);
            self.sql("admin", "windlass", &format!("ALTER ROLE {old} PASSWORD '…'"))?;
        }
        Ok(())
    }
}

fn store(url: &str, arguments: &[&str]) -> Result<String> {
    run(Command::new(binary()).arg("store").args(arguments).env("WINDLASS_STORE", url))
}

/// Follows the page with the schema's owner, with a role that cannot create tables, and in a shared database.
pub(super) fn follow_the_page(postgres: Postgres) -> Result<()> {
    let service = Service::set_up(postgres)?;
    let owner = service.url("windlass", "windlass");
    let mut server = service.start_node(&owner, &[])?;
    service.rotate(&server, "windlass")?;
    server.stop()?;

    store(&owner, &["migrate"])?;
    service.sql("admin", "windlass", code_in(PAGE, "CREATE ROLE node")?)?;
    let mut server = service.start_node(&service.url("node", "windlass"), &[])?;
    run(Command::new(binary())
        .args(["namespace", "create", "shop"])
        .env("WINDLASS_SERVER", server.address()))?;
    service.rotate(&server, "node")?;
    server.stop()?;

    service.sql("admin", "shop", code_in(PAGE, "CREATE SCHEMA")?)?;
    service.start_node(&service.url("windlass", "shop"), &[])?.stop()
}

#[test]
fn administrator_who_is_no_superuser_sets_up_the_roles_and_changes_their_passwords() -> Result<()> {
    Postgres::start()?.map_or(Ok(()), follow_the_page)
}

#[test]
fn flag_for_neon_accepts_its_settings() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    postgres.set("fsync", "off")?;
    postgres.set("full_page_writes", "off")?;
    let service = Service::set_up(postgres)?;
    let row = PAGE.lines().find(|line| line.starts_with("| Neon")).context("the page has no row for Neon")?;
    let flags: Vec<_> = code_in(row, "--store-accept-off")?.split(' ').collect();
    let url = service.url("windlass", "windlass");
    service.start_node(&url, &flags)?.stop()?;
    ensure!(store(&url, &["check"]).is_err(), "the settings are accepted without the flag");
    store(&url, &[&["check"], &flags[..]].concat()).map(drop)
}
