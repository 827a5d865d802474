//! Tests the parsing of database URLs, and that passwords do not leak into messages.

use std::path::Path;

use super::*;

fn good(url: &str) -> DatabaseUrl {
    DatabaseUrl::parse_with(url, &|_| None).unwrap_or_else(|error| panic!("{url}: {error}"))
}

#[test]
fn database_url_is_parsed_and_its_password_is_never_shown() {
    let url = good("postgres://app:secret@db1:5433,db2:5432/jobs");
    assert_eq!(url.place(), "postgres://db1:5433,db2:5432/jobs");
    assert!(!format!("{url:?}").contains("secret"));
    for wrong in [
        "redis://x/y",
        "postgres://app:secret@db1",
        "postgres://app:secret@db1:port/jobs",
        "postgres://app:secret@/jobs",
        "host=db1 user=app password=secret dbname=jobs",
        // These passwords contain unescaped special characters. The text after them must not be parsed as the
        // host.
        "postgres://app:p@secret@db1:5432/jobs",
        "postgres://app:p@secret/x@db1/jobs",
        "postgres://app:p@secret?x@db1/jobs",
        "postgres://app:p@x/y?secret=@db1/jobs",
        "postgres://db1/jobs?password=pw@secret/x",
        "postgres://db1/jobs?user=app&password=pw@secret/x",
    ] {
        let error = DatabaseUrl::parse(wrong).unwrap_err();
        assert!(!error.contains("secret"), "{wrong}: {error}");
    }
    assert_eq!(good("postgres://app:a%40b@db1/jobs").config.get_password(), Some(&b"a@b"[..]));
    // These characters are accepted unescaped, because everything up to the `@` belongs to the password.
    assert_eq!(good("postgres://app:a/b?c#d@db1/jobs").place(), "postgres://db1:5432/jobs");
}

#[test]
fn database_urls_that_psql_accepts_are_accepted() {
    let check = |options: &str| good(&format!("postgres://app@db/jobs{options}")).check();
    assert_eq!(check("?sslmode=disable"), None);
    assert_eq!(check("?sslmode=allow"), Some(Check::Nothing));
    assert_eq!(
        check("?sslmode=prefer&sslrootcert=/ca.pem"),
        Some(Check::Name),
        "a CA file turns verification on"
    );
    assert_eq!(check("?sslmode=verify-ca"), Some(Check::Authority));
    assert_eq!(check("?sslmode=verify-full&channel_binding=require"), Some(Check::Name));
    assert_eq!(check("?sslmode=require"), Some(Check::Name));
    assert_eq!(check("?ssl=true"), Some(Check::Name));
    assert_eq!(check("?sslrootcert=system"), Some(Check::Name));
    let url = good(
        "postgres://app@db/jobs?sslmode=verify-full&sslrootcert=%2Fetc%2Fmy%20ca.pem&gssencmode=disable",
    );
    assert_eq!(url.ca.as_deref(), Some(Path::new("/etc/my ca.pem")));
    assert_eq!(url.needless, ["gssencmode"]);
    let url = good("postgres:///jobs?host=/run/postgresql&port=5433&user=app&keepalives_count=3");
    assert_eq!(url.place(), "postgres:///run/postgresql/jobs");
    let config = url.config(&url.hosts[0], None);
    assert_eq!((config.get_user(), config.get_ports()), (Some("app"), &[5433][..]));
    assert_eq!(good("postgres://[::1]:5433/jobs").hosts[0].port, 5433);
}

#[test]
fn urls_in_the_forms_of_managed_services_are_accepted() {
    for (rest, user, place) in [
        // Neon.
        (
            "app:pw@ep-1.example/jobs?sslmode=require&channel_binding=require&options=endpoint%3Dep-1",
            "app",
            "ep-1.example:5432",
        ),
        // PlanetScale.
        (
            "app.b1%7Cbouncer:pw@ps.example:6432/jobs?sslmode=verify-full&sslrootcert=system&sslnegotiation=direct",
            "app.b1|bouncer",
            "ps.example:6432",
        ),
        // Supabase's pooler.
        ("app.project:pw@pooler.example:6543/jobs", "app.project", "pooler.example:6543"),
        // Azure, with a name from Entra.
        (
            "app%40shop.example:pw@az.example/jobs?sslmode=require&ssl_min_protocol_version=TLSv1.2",
            "app@shop.example",
            "az.example:5432",
        ),
        // The socket of Cloud SQL, also with the unused host that some libraries demand.
        ("app:pw@/jobs?host=/cloudsql/project:region:db", "app", "/cloudsql/project:region:db"),
        ("app:pw@localhost/jobs?host=/cloudsql/project:region:db", "app", "/cloudsql/project:region:db"),
        // As in libpq, these options replace the host and the port.
        ("app@db/jobs?port=5433", "app", "db:5433"),
        ("app@db:5433/jobs?host=db1,db2", "app", "db1:5433,db2:5433"),
    ] {
        let url = good(&format!("postgresql://{rest}"));
        assert_eq!((url.config.get_user(), url.place()), (Some(user), format!("postgres://{place}/jobs")));
    }
}

/// Returns whether the first host must offer TLS, and how its certificate is verified.
fn protection(url: &DatabaseUrl) -> (SslMode, Option<Check>) {
    (url.config(&url.hosts[0], None).get_ssl_mode(), url.check())
}

const VERIFIED: (SslMode, Option<Check>) = (SslMode::Require, Some(Check::Name));
const UNVERIFIED: (SslMode, Option<Check>) = (SslMode::Prefer, Some(Check::Nothing));

#[test]
fn database_on_a_network_is_verified_by_default() {
    let of = |rest: &str| protection(&good(&format!("postgres://app@{rest}")));
    for remote in [
        "db/jobs",
        "10.0.0.1/jobs",
        "localhost.example/jobs",
        "localhost,db/jobs",
        "localhost/jobs?hostaddr=10.0.0.1",
        "/jobs?hostaddr=10.0.0.1",
        "localhost/jobs?sslrootcert=/ca.pem",
    ] {
        assert_eq!(of(remote), VERIFIED, "{remote}");
    }
    for local in ["localhost/jobs", "127.0.0.2/jobs", "[::1]/jobs", "db/jobs?hostaddr=127.0.0.1"] {
        assert_eq!(of(local), UNVERIFIED, "{local}");
    }
    assert_eq!(of("db/jobs?sslmode=prefer"), UNVERIFIED);
    assert_eq!(of("/jobs?host=/run/postgresql&sslrootcert=/ca.pem").0, SslMode::Disable);
}

#[test]
fn variables_of_libpq_apply_unless_the_url_has_their_options() {
    let with = |name: &str, value: &str, options: &str| {
        let url = format!("postgres://app@localhost/jobs{options}");
        DatabaseUrl::parse_with(&url, &|asked| (asked == name).then(|| value.to_owned())).unwrap()
    };
    assert_eq!(protection(&with("PGSSLMODE", "verify-full", "")), VERIFIED);
    assert_eq!(protection(&with("PGSSLMODE", "disable", "?sslmode=require")), VERIFIED);
    for weak in ["disable", "prefer"] {
        assert_ne!(protection(&with("PGSSLMODE", weak, "")), VERIFIED);
        assert_eq!(protection(&with("PGSSLMODE", weak, "?sslrootcert=ca.pem")), VERIFIED);
    }
    assert_eq!(protection(&with("PGSSLROOTCERT", "system", "")), VERIFIED);
    assert_eq!(with("PGSSLROOTCERT", "/a.pem", "").ca, Some("/a.pem".into()));
    assert_eq!(with("PGSSLROOTCERT", "/a.pem", "?sslrootcert=/b.pem").ca, Some("/b.pem".into()));
}

#[test]
fn verify_ca_is_refused_without_a_ca_file() {
    let url = good("postgres://app@db/jobs?sslmode=verify-ca");
    let error = super::super::login::Login::new(url).err().expect("any public certificate would be accepted");
    assert!(error.contains("--store-ca"), "{error}");
}

#[test]
fn unsupported_database_url_option_is_rejected_and_named_in_the_error() {
    for (options, named) in [
        ("sslmode=secure", "sslmode"),
        ("sslmode=prefer&sslrootcert=system", "verify-full"),
        ("sslrootcert=system&sslmode=verify-ca", "verify-full"),
        ("sslcrl=x", "sslcrl"),
        ("service=x", "service"),
        ("ssl_min_protocol_version=TLSv1.3", "ssl_min_protocol_version"),
        ("gssencmode=require", "gssencmode"),
        ("target_session_attrs=standby", "target_session_attrs"),
        ("hostaddr=127.0.0.1,127.0.0.2", "must have the same length"),
    ] {
        let error = DatabaseUrl::parse(&format!("postgres://app@db/jobs?{options}")).unwrap_err();
        assert!(error.contains(named), "{options}: {error}");
    }
}

#[test]
fn timeouts_in_the_database_url_override_the_defaults() {
    let config = good("postgres://db/jobs").config;
    assert_eq!(config.get_connect_timeout(), Some(&CONNECT_WAIT));
    assert_eq!(config.get_keepalives_idle(), KEEPALIVE);
    let config = good("postgres://db/jobs?connect_timeout=20&keepalives_idle=30").config;
    assert_eq!(config.get_connect_timeout(), Some(&Duration::from_secs(20)));
    assert_eq!(config.get_keepalives_idle(), Duration::from_secs(30));
}

#[test]
fn store_accept_off_allows_only_fsync_and_full_page_writes() {
    assert_eq!(accepted_off("none"), Ok(vec![]));
    assert_eq!(accepted_off("full_page_writes, fsync"), Ok(vec!["full_page_writes", "fsync"]));
    assert!(accepted_off("synchronous_commit").is_err());
}
