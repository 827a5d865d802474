//! Goal: `sslmode` means the same as for `psql`, except that `require` also verifies the host name. Method:
//! the tests connect to a PostgreSQL server that has the kinds of certificate that Debian, PostgreSQL's
//! manual and Cloud SQL create.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
use windlass_scheduler::store::DatabaseUrl;
use windlass_scheduler::store::postgres::database::{Database, DbConnection};
use windlass_tests::certs::{Authority, Signed};
use windlass_tests::postgres::Postgres;

struct TlsPostgres {
    server: Postgres,
    dir: tempfile::TempDir,
}

impl TlsPostgres {
    fn start() -> Result<Option<TlsPostgres>> {
        let dir = tempfile::tempdir()?;
        Ok(Postgres::start()?.map(|server| TlsPostgres { server, dir }))
    }

    /// Gives the server a self-signed certificate, and returns the path of the certificate file.
    fn install_self_signed(&self, params: CertificateParams) -> Result<PathBuf> {
        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?.pem();
        self.server.offer_tls(&certificate, &key.serialize_pem())?;
        let path = self.dir.path().join("own.pem");
        std::fs::write(&path, certificate)?;
        Ok(path)
    }

    /// Connects to `localhost` and returns whether the connection uses TLS.
    fn connect(&self, options: &str, ca: Option<&Path>) -> Result<bool, String> {
        let address = self.server.address().replace("127.0.0.1", "localhost");
        let mut url = DatabaseUrl::parse(&format!("postgres://windlass@{address}/windlass{options}"))?;
        url.trust(ca.map(Path::to_owned));
        let database = Database::new(url)?;
        let theirs = database.clone();
        let ask = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        let asked = database.wait(async move { DbConnection::new(theirs).query(ask, &[]).await });
        asked.map(|rows| rows[0].get(0)).map_err(|error| error.to_string())
    }
}

fn named(common_name: &str, names: &[&str]) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

fn refused(found: Result<bool, String>, advice: &str) -> Result<()> {
    let error = found.expect_err("an untrusted certificate must be refused");
    ensure!(error.contains("certificate") && error.contains(advice), "{error}");
    Ok(())
}

#[test]
fn store_command_with_a_url_reads_the_authority_from_the_environment() -> Result<()> {
    let Some(postgres) = TlsPostgres::start()? else { return Ok(()) };
    let own = postgres.install_self_signed(named("debian", &["debian"])?)?;
    let url = format!("postgres://windlass@{}/windlass?sslmode=verify-ca", postgres.server.address());
    let migrate = |ca: &Path| {
        let mut command = std::process::Command::new(windlass_tests::process::binary());
        anyhow::Ok(command.args(["store", "migrate", &url]).env("WINDLASS_STORE_CA", ca).output()?)
    };
    ensure!(String::from_utf8_lossy(&migrate(Path::new(""))?.stderr).contains("--store-ca"));
    let output = migrate(&own)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Debian's `pg_createcluster` enables TLS by default, with a self-signed certificate for the machine's host
/// name.
#[test]
fn connection_to_a_default_debian_postgres_behaves_like_psql() -> Result<()> {
    let Some(postgres) = TlsPostgres::start()? else { return Ok(()) };
    let own = postgres.install_self_signed(named("debian", &["debian"])?)?;
    ensure!(postgres.connect("", None) == Ok(true), "the URL from the README must work without options");
    ensure!(postgres.connect("?sslmode=disable", None) == Ok(false));
    refused(postgres.connect("?sslmode=require", None), "--store-ca")?;
    ensure!(
        postgres.connect("?sslmode=require", Some(&own)) == Ok(true),
        "a certificate passed with --store-ca must be trusted"
    );
    refused(postgres.connect("", Some(&Authority::new().ca())), "--store-ca")
}

/// The first example in PostgreSQL's manual, `openssl req -x509`, creates a CA certificate that has a common
/// name but no alternative names.
#[test]
fn self_signed_certificate_from_the_postgres_manual_can_be_trusted() -> Result<()> {
    let Some(postgres) = TlsPostgres::start()? else { return Ok(()) };
    let mut params = named("localhost", &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let own = postgres.install_self_signed(params.clone())?;
    ensure!(postgres.connect("?sslmode=verify-full", Some(&own)) == Ok(true));
    let option = format!("?sslmode=verify-full&sslrootcert={}", own.display());
    ensure!(postgres.connect(&option, None) == Ok(true));
    refused(postgres.connect("?sslmode=verify-full", None), "pass that same certificate with --store-ca")?;
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2021, 1, 1);
    let own = postgres.install_self_signed(params)?;
    refused(postgres.connect("?sslmode=verify-full", Some(&own)), "expired")
}

/// Cloud SQL issues certificates for `project:instance`, which is not a host name.
#[test]
fn verify_ca_checks_the_issuer_but_not_the_host_name() -> Result<()> {
    let Some(postgres) = TlsPostgres::start()? else { return Ok(()) };
    let authority = Authority::new();
    authority.sign(&Signed { names: &[], common_name: "project:instance", expired: false });
    let read = |path| std::fs::read_to_string(path);
    postgres.server.offer_tls(&read(authority.cert())?, &read(authority.key())?)?;
    ensure!(postgres.connect("?sslmode=verify-ca", Some(&authority.ca())) == Ok(true));
    refused(postgres.connect("?sslmode=verify-full", Some(&authority.ca())), "sslmode=verify-ca")?;
    refused(postgres.connect("?sslmode=verify-ca", Some(&Authority::new().ca())), "--store-ca")
}

#[test]
fn connection_that_should_be_verified_never_falls_back_to_plain_text() -> Result<()> {
    let Some(postgres) = TlsPostgres::start()? else { return Ok(()) };
    ensure!(postgres.connect("", None) == Ok(false), "loopback needs no TLS");
    let authority = Authority::new();
    let error = postgres.connect("", Some(&authority.ca())).expect_err("the server has no TLS");
    ensure!(error.contains("sslmode=disable"), "{error}");
    Ok(())
}

#[test]
fn direct_tls_to_a_server_that_lacks_it_fails_with_advice() -> Result<()> {
    let Some(postgres) = TlsPostgres::start()? else { return Ok(()) };
    let found = postgres.connect("?sslmode=require&sslnegotiation=direct", None);
    ensure!(found.as_ref().is_err_and(|error| error.contains("needs PostgreSQL 17")), "{found:?}");
    Ok(())
}
