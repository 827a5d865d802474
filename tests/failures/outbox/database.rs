//! Tests that the relay explains problems with its database, and recovers from them without a restart.

use std::net::TcpListener;

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::http;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{ReservedPort, Server, Setting};
use windlass_tests::wait::until_blocking;

use super::support::{Node, TIMEOUT, create_table, database, insert, job, wait_for_pending};

#[track_caller]
fn wait_for_error(node: &Node, cause: &str) {
    let has_cause = |outbox: &Value| outbox["error"].as_str().is_some_and(|error| error.contains(cause));
    assert_eq!(node.wait_for_outbox(cause, has_cause)["connected"], false);
}

/// Inserts a row, and checks that it becomes the only job.
fn check_relayed(postgres: &Postgres, node: &Node, payload: &str) -> Result<()> {
    postgres.sql(&insert(&[job("q", payload)]))?;
    wait_for_pending(postgres, 0);
    assert_eq!(node.take("q")?, [payload]);
    node.wait_for_outbox("the error ends", |outbox| outbox["connected"] == true && outbox["error"].is_null());
    Ok(())
}

#[test]
fn missing_table_is_reported_once_without_the_password() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, format!("default {}", postgres.url().replace("windlass@", "windlass:hunter2@")))?;
    let node = Node::start(&["--outbox-file", &file.path().to_string_lossy()])?;
    wait_for_error(&node, "windlass outbox sql");
    until_blocking("the relay has tried several times", TIMEOUT, || {
        let failures = postgres.sql("SELECT xact_rollback FROM pg_stat_database WHERE datname = 'windlass'");
        (failures.ok()?.parse::<u32>().ok()? >= 3).then_some(())
    });
    let (list, page) = (node.list()?, http::get(node.server.http, "/")?.1);
    assert!(list.contains("failing") && list.contains("does not exist"), "{list}");
    assert!(page.contains("outbox default cannot be read") && page.contains("Failing"), "{page}");
    let (_, metrics) = http::get(node.server.http, "/metrics")?;
    assert!(metrics.contains("windlass_outbox_connected{outbox=\"default\"} 0\n"), "{metrics}");
    assert_eq!(node.log().matches("an outbox cannot be read").count(), 1, "{}", node.log());
    let shown = [list, page, metrics, node.log(), node.get("/outboxes")?.to_string()];
    assert!(!shown.concat().contains("hunter2"));

    postgres.sql(&create_table()?)?;
    check_relayed(&postgres, &node, "in the first table")?;
    postgres.sql(&format!("DROP TABLE windlass_outbox; {}", create_table()?))?;
    check_relayed(&postgres, &node, "has the same seq in a new table")
}

#[test]
fn rows_are_not_enqueued_while_they_cannot_be_deleted() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    postgres.sql("CREATE ROLE relay LOGIN; CREATE ROLE shop; GRANT INSERT ON windlass_outbox TO shop")?;
    postgres.sql(&format!("SET ROLE shop; {}", insert(&[job("q", "needs only INSERT")])))?;
    let node = Node::start(&["--outbox", &postgres.url().replace("windlass@", "relay@")])?;
    wait_for_error(&node, "permission denied for table windlass_outbox (42501); run GRANT");
    postgres.sql("GRANT SELECT, UPDATE ON windlass_outbox TO relay")?;
    wait_for_error(&node, "the role may not delete");
    postgres.sql("ALTER TABLE windlass_outbox ENABLE ROW LEVEL SECURITY")?;
    postgres.sql("GRANT DELETE ON windlass_outbox TO relay")?;
    wait_for_error(&node, "row-level security");
    assert_eq!(node.take("q")?, [0; 0]);
    postgres.sql("ALTER ROLE relay BYPASSRLS")?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, ["needs only INSERT"]);
    Ok(())
}

#[test]
fn database_that_becomes_read_only_is_reported() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    check_relayed(&postgres, &node, "before")?;
    postgres.set("default_transaction_read_only", "on")?;
    wait_for_error(&node, "read-only");
    Ok(())
}

#[test]
fn rows_of_a_replica_wait_for_its_promotion() -> Result<()> {
    let Some(primary) = database()? else { return Ok(()) };
    primary.sql(&insert(&[job("q", "replicated")]))?;
    let replica = primary.follower("replica")?;
    let node = Node::start(&["--outbox", &replica.url()])?;
    wait_for_error(&node, "is a replica");
    assert_eq!(node.take("q")?, [0; 0]);
    replica.promote()?;
    wait_for_pending(&replica, 0);
    assert_eq!(node.take("q")?, ["replicated"]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn relay_continues_after_the_database_restarts() -> Result<()> {
    let Some(mut postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    check_relayed(&postgres, &node, "before")?;
    postgres.kill()?;
    wait_for_error(&node, "cannot be reached");
    assert_eq!(http::get(node.server.http, "/readyz")?.0, 200, "other clients can still use the server");
    postgres.go()?;
    check_relayed(&postgres, &node, "after")
}

#[test]
fn relay_works_behind_pgbouncer() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let Some(pooler) = postgres.pooler()? else { return Ok(()) };
    // The store uses the same two sessions, so the relay's statements run in either.
    let url = pooler.url("windlass");
    let node = Node::start(&["--outbox", &url, "--store", &url])?;
    postgres.sql(&insert(&[json!({"no": "job"})]))?;
    for payload in ["first", "second", "third"] {
        check_relayed(&postgres, &node, payload)?;
    }
    node.wait_for_outbox("the invalid row is refused", |outbox| outbox["refused"] == 1);
    assert!(!node.log().contains("cannot be read"), "{}", node.log());
    Ok(())
}

#[test]
fn database_in_another_encoding_is_read_and_stores_refusals() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    postgres.sql("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")?;
    let rows = insert(&[job("q", "Zürich")]) + r#"INSERT INTO windlass_outbox (job) VALUES ('{"\u4e2d":1}')"#;
    postgres.sql_in("latin", &create_table()?)?;
    postgres.sql_in("dbname=latin client_encoding=UTF8", &rows)?;
    let node = Node::start(&["--outbox", &postgres.url().replace("/windlass?", "/latin?")])?;
    node.wait_for_outbox("the invalid row is refused", |outbox| outbox["refused"] == 1);
    assert_eq!(node.take("q")?, ["Zürich"]);
    Ok(())
}

#[test]
fn row_that_cannot_be_converted_to_utf8_is_refused_and_later_rows_are_relayed() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    postgres.sql("CREATE DATABASE win ENCODING 'WIN1252' LOCALE 'C' TEMPLATE template0")?;
    postgres.sql_in("win", &create_table()?)?;
    let bad = r#"INSERT INTO windlass_outbox (job) VALUES (('"' || chr(129) || '"')::json);"#;
    postgres.sql_in("win", &(insert(&[job("q", "before")]) + bad + &insert(&[job("q", "after")])))?;
    let node = Node::start(&["--outbox", &postgres.url().replace("/windlass?", "/win?")])?;
    node.wait_for_outbox("the row is refused", |outbox| outbox["refused"] == 1 && outbox["pending"] == 0);
    assert_eq!(node.take("q")?, ["before", "after"]);
    Ok(())
}

#[test]
fn row_with_the_idempotency_key_of_another_kind_or_payload_is_refused() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let _node = Node::start(&["--outbox", &postgres.url()])?;
    for (kind, payload) in [("receipt", 1), ("receipt", 1), ("invoice", 1), ("receipt", 2)] {
        let job = json!({"kind": kind, "queue": "q", "payload": payload});
        postgres.sql(&format!(
            "INSERT INTO windlass_outbox (id, job) VALUES ('01890a5d-ac96-874b-bcce-b302099a8057', '{job}')"
        ))?;
        wait_for_pending(&postgres, 0);
    }
    let refused = postgres.sql("SELECT string_agg(refused, '; ' ORDER BY refused) FROM windlass_outbox")?;
    let causes = ["of the kind receipt", "with another payload"];
    assert_eq!(refused, causes.map(|it| format!("a job {it} has used the idempotency key")).join("; "));
    Ok(())
}

#[test]
fn error_names_the_schema_of_a_table_outside_the_search_path() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    postgres.sql("CREATE SCHEMA app; ALTER TABLE windlass_outbox SET SCHEMA app")?;
    let node = Node::start(&["--outbox", &postgres.url()])?;
    wait_for_error(&node, "in the schema app;");
    Ok(())
}

#[test]
fn relay_does_not_use_the_databases_serializable_default() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    postgres.sql(
        "CREATE FUNCTION check_level() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             ASSERT current_setting('transaction_isolation') = 'read committed'; RETURN OLD; END $$; \
         CREATE TRIGGER check_level BEFORE DELETE ON windlass_outbox FOR EACH ROW EXECUTE FUNCTION check_level(); \
         ALTER DATABASE windlass SET default_transaction_isolation = serializable",
    )?;
    let node = Node::start(&["--outbox", &postgres.url()])?;
    for payload in ["first", "second"] {
        check_relayed(&postgres, &node, payload)?;
    }
    Ok(())
}

#[test]
fn hanging_database_holds_up_neither_other_outboxes_nor_the_shutdown() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    // The system completes connections to this port, but nothing is ever sent.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let silent_url = format!("postgres://u@{}/d?connect_timeout=600", silent.local_addr()?);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, format!("\u{feff}shop {}\r\nsilent {silent_url}\r\n", postgres.url()))?;
    let mut node = Node::start(&["--outbox-file", &file.path().to_string_lossy()])?;
    silent.set_nonblocking(true)?;
    let _connection = until_blocking("the relay connects", TIMEOUT, || silent.accept().ok());
    check_relayed(&postgres, &node, "from the other outbox")?;
    let list = node.list()?;
    assert!(list.lines().any(|line| line.contains("silent") && line.contains("connecting")), "{list}");
    node.server.stop()
}

#[test]
fn test_server_refuses_an_outbox_from_the_environment() -> Result<()> {
    let (dir, unused) = (tempfile::tempdir()?, ReservedPort::loopback()?);
    let url = format!("postgres://u@{}/d", unused.address);
    let setting = Setting { env: vec![("WINDLASS_OUTBOX".to_owned(), url.clone())], ..Setting::default() };
    let error = Server::start_in(setting.clone(), dir.path(), &["--test"]).expect_err("it is refused");
    assert!(error.to_string().contains("exit status: 2"), "{error}");
    Server::start_in(setting, dir.path(), &["--test", "--outbox", &url])?.stop()
}

#[test]
fn table_that_two_namespaces_share_is_not_read() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    postgres.sql(&insert(&[job("q", 1)]))?;
    let (url, file) = (postgres.url(), tempfile::NamedTempFile::new()?);
    std::fs::write(&file, format!("main {url}\nshop/main {}\n", url.replace("127.0.0.1", "localhost")))?;
    let node = Node::start(&["--outbox-file", &file.path().to_string_lossy()])?;
    wait_for_error(&node, "the outbox shop/main has the same table");
    assert_eq!(postgres.sql("SELECT count(*) FROM windlass_outbox WHERE refused IS NULL")?, "1");
    Ok(())
}
