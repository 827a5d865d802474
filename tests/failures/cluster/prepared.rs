//! Goal: commits use a prepared statement, but never behind a pooler. Method: a trigger on the journal
//! records how many prepared statements the committing session has.

use anyhow::Result;
use rcgen::{CertificateParams, KeyPair};
use windlass_core::store::Store;
use windlass_core::store::conformance::{batch, put};
use windlass_tests::postgres::Postgres;

use super::conformance::{TINY, claim, database};

/// Commits 200 times through `url`, and returns how many of these commits ran as a prepared statement.
fn prepared_commits(server: &Postgres, url: &str) -> Result<u32> {
    let store = claim(&database(url), "owner", TINY)?;
    server.sql(
        "CREATE TABLE seen (prepared bigint); \
         CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
           INSERT INTO seen SELECT coalesce(sum(generic_plans + custom_plans), 0) \
             FROM pg_prepared_statements WHERE statement LIKE '%windlass.journal%'; \
           RETURN NEW; END $$; \
         CREATE TRIGGER see BEFORE INSERT ON windlass.journal FOR EACH ROW EXECUTE FUNCTION see()",
    )?;
    for n in 0..200_u32 {
        assert_eq!(store.commit(vec![batch(vec![put(n.to_be_bytes(), "x")])]), [Ok(())]);
    }
    assert_eq!(server.sql("SELECT count(*) >= 200 FROM seen")?, "t");
    Ok(server.sql("SELECT max(prepared) FROM seen")?.parse()?)
}

#[test]
fn commits_on_a_direct_connection_use_a_prepared_statement() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let prepared = prepared_commits(&server, &server.url())?;
    assert!(prepared >= 190, "{prepared}");
    Ok(())
}

#[test]
fn commits_use_a_prepared_statement_if_tls_is_required() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.self_signed(&key)?.pem();
    server.offer_tls(&certificate, &key.serialize_pem())?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, certificate)?;
    let (address, ca) = (server.address(), file.path().display());
    let url = format!("postgres://windlass@{address}/windlass?sslmode=require&sslrootcert={ca}");
    let prepared = prepared_commits(&server, &url)?;
    assert!(prepared >= 190, "{prepared}");
    Ok(())
}

#[test]
fn commits_behind_a_pooler_prepare_no_statement() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let Some(pooler) = server.pooler()? else { return Ok(()) };
    assert_eq!(prepared_commits(&server, &pooler.url("windlass"))?, 0);
    Ok(())
}
