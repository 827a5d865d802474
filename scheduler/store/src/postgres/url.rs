//! Parses the URL of a PostgreSQL database, including libpq's options. Options that have no effect here are
//! ignored. An option that cannot be honoured causes an error that names it.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, SslNegotiation, TargetSessionAttrs};

use super::error::source_text;
use super::tls::Check;

/// Timeout for the TCP connection to one address, unless the URL sets `connect_timeout`.
const CONNECT_WAIT: Duration = Duration::from_secs(3);
/// A connection is closed when sent data stays unacknowledged for this long.
const NETWORK_WAIT: Duration = Duration::from_secs(8);
/// Idle time after which TCP keepalive probes begin.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// libpq options that are ignored, because this client has no GSSAPI and no compression, and always uses
/// UTF-8.
const NEEDLESS: [&str; 9] = [
    "client_encoding",
    "fallback_application_name",
    "gssdelegation",
    "gssencmode",
    "gsslib",
    "krbsrvname",
    "load_balance_hosts",
    "sslcompression",
    "sslsni",
];
/// The PostgreSQL durability settings that an operator may turn off if the underlying storage provides the
/// same guarantee.
const DURABLE: [&str; 2] = ["fsync", "full_page_writes"];

const PREFER: (SslMode, Check) = (SslMode::Prefer, Check::Nothing);
const VERIFY_FULL: (SslMode, Check) = (SslMode::Require, Check::Name);

/// Returns the value of an environment variable.
type Variables<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// Address, credentials and options of a PostgreSQL database. The password is never displayed.
#[derive(Clone, PartialEq, Eq)]
pub struct DatabaseUrl {
    /// All connection settings except the hosts.
    config: Config,
    pub(super) hosts: Vec<Endpoint>,
    /// The `sslmode`, unless it is left to [`DatabaseUrl::tls`].
    mode: Option<(SslMode, Check)>,
    /// Whether the URL itself has the `sslmode`, rather than the environment.
    has_own_mode: bool,
    /// File with the trusted TLS certificates.
    pub(super) ca: Option<PathBuf>,
    /// The file from which the URL was read.
    pub(super) source: Option<PathBuf>,
    /// The PostgreSQL durability settings that the operator has allowed to be turned off.
    pub(super) accepted_off: Vec<&'static str>,
    /// The names of the options in the URL that are ignored.
    pub(super) needless: Vec<String>,
}

/// A host with its port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    host: Option<Host>,
    addr: Option<IpAddr>,
    port: u16,
}

impl DatabaseUrl {
    /// Parses `postgres://user:password@host:port/database?sslmode=require`. Several hosts are tried in turn.
    /// As in libpq, `PGSSLMODE` and `PGSSLROOTCERT` apply if the URL lacks their options.
    ///
    /// # Errors
    /// Returns a message that describes the problem. It never contains the password.
    pub fn parse(url: &str) -> Result<DatabaseUrl, String> {
        DatabaseUrl::parse_with(url, &|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn parse_with(url: &str, variable: &Variables<'_>) -> Result<DatabaseUrl, String> {
        let (_, text) = url
            .split_once("://")
            .filter(|_| is_database_url(url))
            .ok_or("a database URL must have the form postgres://user@host/database")?;
        let (user, rest) = text.split_once('@').map_or(("", text), |(user, rest)| (user, rest));
        if rest.contains('@') {
            // Reject a second `@`. The rest of the password would be parsed as the host name and shown in
            // messages.
            return Err("in a URL's user name or password, write @ as %40 and / as %2F".to_owned());
        }
        if has_option(user) {
            // The `@` may be part of an option, whose remainder would then be taken for the host.
            return Err("in a URL, write @ as %40 in an option, and ? as %3F in the password".to_owned());
        }
        let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = place.find('/').map_or((place, ""), |at| place.split_at(at));
        let options = Options::read(options, variable)?;
        let parse = |text: String| {
            Config::from_str(&text)
                .map_err(|error| format!("the database URL cannot be read: {}", source_text(&error)))
        };
        let mut config = parse(format!("postgres://{user}@{database}?{}", options.session.join("&")))?;
        if config.get_dbname().is_none() {
            return Err("the database URL names no database; write postgres://user@host/database".to_owned());
        }
        let authority = parse(format!("postgres://{hosts}"))?;
        let hosts = endpoints(&authority, &parse(format!("postgres://?{}", options.place.join("&")))?)?;
        set_waits(&mut config);
        // After a database fail-over, only the new primary accepts writes.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if config.get_application_name().is_none() {
            config.application_name("windlass");
        }
        let Options { mode, has_own_mode, ca, needless, .. } = options;
        Ok(DatabaseUrl {
            config,
            hosts,
            mode,
            has_own_mode,
            ca,
            source: None,
            accepted_off: Vec::new(),
            needless,
        })
    }

    /// Sets the file with trusted TLS certificates. With `None`, the file named in the URL is used, or else
    /// the system's certificates.
    pub fn trust(&mut self, ca: Option<PathBuf>) {
        self.ca = ca.or(self.ca.take());
    }

    /// Names the file that contains this URL, alone or after a name. The user and password are read from it
    /// again when a connection fails.
    pub fn reload_from(&mut self, file: Option<PathBuf>) {
        self.source = file;
    }

    /// Takes the user and password from the URL for the same database, preferably with the same user.
    pub(super) fn take_credentials(&mut self, urls: impl Iterator<Item = DatabaseUrl>) {
        let same = urls.filter(|url| url.place() == self.place());
        if let Some(new) = same.min_by_key(|url| url.config.get_user() != self.config.get_user())
            && let Some((user, password)) = new.config.get_user().zip(new.config.get_password())
        {
            self.config.user(user).password(password);
        }
    }

    /// Allows the server to run with these settings turned off, although an ordinary PostgreSQL could then
    /// lose confirmed data. See [`accepted_off`]. Defaults to none.
    pub fn accept_off(&mut self, settings: Vec<&'static str>) {
        self.accepted_off = settings;
    }

    /// Returns the `sslmode`. The default is `verify-full`, or `prefer` if no host is on a network and no CA
    /// file is configured.
    fn tls(&self) -> (SslMode, Check) {
        let is_local = self.ca.is_none() && self.hosts.iter().all(Endpoint::is_local);
        // The variable may be meant for another program, so it cannot make a CA file useless.
        let applies = |(mode, _): &(SslMode, Check)| {
            *mode == SslMode::Require || self.has_own_mode || self.ca.is_none()
        };
        self.mode.filter(applies).unwrap_or(if is_local { PREFER } else { VERIFY_FULL })
    }

    /// Returns how the server's certificate is verified, or `None` if TLS is disabled. Configuring a CA file
    /// turns verification on.
    pub(super) fn check(&self) -> Option<Check> {
        match self.tls() {
            (SslMode::Disable, _) => None,
            (_, Check::Nothing) if self.ca.is_some() => Some(Check::Name),
            (_, check) => Some(check),
        }
    }

    pub(super) fn negotiation(&self) -> SslNegotiation {
        self.config.get_ssl_negotiation()
    }

    /// Returns the connection settings for one address of a host.
    pub(super) fn config(&self, place: &Endpoint, addr: Option<IpAddr>) -> Config {
        let mut config = self.config.clone();
        config.port(place.port).ssl_mode(self.tls().0);
        match &place.host {
            Some(Host::Tcp(name)) => _ = config.host(name),
            // PostgreSQL does not use TLS on a Unix socket.
            Some(Host::Unix(path)) => _ = config.host_path(path).ssl_mode(SslMode::Disable),
            // TLS needs a name to verify.
            None => place.addr.iter().for_each(|addr| _ = config.host(addr.to_string())),
        }
        if let Some(addr) = addr {
            config.hostaddr(addr);
        }
        config
    }

    /// Returns whether the URL contains a password.
    pub fn has_password(&self) -> bool {
        self.config.get_password().is_some_and(|password| !password.is_empty())
    }

    /// Returns the hosts and the database name for messages, without credentials.
    pub fn place(&self) -> String {
        let hosts: Vec<_> = self.hosts.iter().map(ToString::to_string).collect();
        format!("postgres://{}/{}", hosts.join(","), self.config.get_dbname().unwrap_or_default())
    }
}

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place())
    }
}

/// Returns whether `text` is a database URL rather than a path.
pub fn is_database_url(text: &str) -> bool {
    text.starts_with("postgres://") || text.starts_with("postgresql://")
}

/// Returns whether `text` contains the start of a query, such as `?password=`.
fn has_option(text: &str) -> bool {
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphabetic() || c == b'_');
    text.split('?').skip(1).filter_map(|query| query.split_once('=')).any(|(name, _)| is_name(name))
}

/// Parses a list of settings such as `fsync,full_page_writes`, or `none`.
///
/// # Errors
/// Returns a message if the list contains an unknown name.
pub fn accepted_off(text: &str) -> Result<Vec<&'static str>, String> {
    let names = text.split(',').map(str::trim).filter(|name| *name != "none");
    let known = |name| DURABLE.into_iter().find(|known| *known == name);
    let all: Option<Vec<_>> = names.map(known).collect();
    all.ok_or_else(|| {
        format!(
            "must be none, or a comma-separated list of settings; the allowed settings are {}",
            DURABLE.join(" and ")
        )
    })
}

impl Endpoint {
    /// Returns whether this is a Unix socket or a loopback address. Names are not resolved, because a
    /// forged DNS response could then turn verification off.
    fn is_local(&self) -> bool {
        let is_loopback = |addr: IpAddr| addr.to_canonical().is_loopback();
        match (self.addr, &self.host) {
            (Some(addr), _) => is_loopback(addr),
            (None, Some(Host::Tcp(name))) => {
                name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(is_loopback)
            }
            (None, _) => true,
        }
    }

    /// Resolves the host and returns its addresses, with `best` first. For a Unix socket, returns a single
    /// `None`.
    ///
    /// # Errors
    /// Returns the resolver's error.
    pub(super) async fn addrs(&self, best: Option<IpAddr>) -> Result<Vec<Option<IpAddr>>, String> {
        let name = match (&self.host, self.addr) {
            (Some(Host::Tcp(name)), None) => name,
            (_, addr) => return Ok(vec![addr]),
        };
        let found = tokio::net::lookup_host((name.as_str(), self.port)).await;
        let mut addrs: Vec<_> =
            found.map_err(|error| error.to_string())?.map(|found| Some(found.ip())).collect();
        addrs.sort_by_key(|addr| *addr != best);
        if addrs.is_empty() { Err("the host name has no IP address".to_owned()) } else { Ok(addrs) }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.addr) {
            (Some(Host::Tcp(name)), _) => write!(f, "{name}:{}", self.port),
            (Some(Host::Unix(path)), _) => write!(f, "{}", path.display()),
            (None, Some(addr)) => write!(f, "{addr}:{}", self.port),
            (None, None) => Ok(()),
        }
    }
}

/// Lists the servers. As in libpq, the options `host` and `port` replace those before the path.
fn endpoints(authority: &Config, options: &Config) -> Result<Vec<Endpoint>, String> {
    let hosts = if options.get_hosts().is_empty() { authority } else { options }.get_hosts();
    let ports = if options.get_ports().is_empty() { authority } else { options }.get_ports();
    let addrs = options.get_hostaddrs();
    let count = hosts.len().max(addrs.len());
    let whole = |len| len == 0 || len == count;
    if count == 0 {
        let text = "the database URL names no host; write postgres://user@host/database, or ?host=/run/postgresql \
                    for a socket";
        return Err(text.to_owned());
    }
    if !whole(hosts.len()) || !whole(addrs.len()) || !whole(ports.len()) && ports.len() != 1 {
        return Err("the lists of hosts, addresses (hostaddr) and ports in the database URL must have \
         the same length; a single port applies to all hosts"
            .to_owned());
    }
    let port = |at| ports.get(at).or(ports.first()).copied().unwrap_or(5432);
    let place = |at| Endpoint { host: hosts.get(at).cloned(), addr: addrs.get(at).copied(), port: port(at) };
    Ok((0..count).map(place).collect())
}

/// Sets the default timeouts, except those that the URL sets.
fn set_waits(config: &mut Config) {
    let usual = Config::new();
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(CONNECT_WAIT);
    }
    if config.get_tcp_user_timeout().is_none() {
        config.tcp_user_timeout(NETWORK_WAIT);
    }
    if config.get_keepalives_idle() == usual.get_keepalives_idle() {
        config.keepalives_idle(KEEPALIVE);
    }
    if config.get_keepalives_interval().is_none() {
        config.keepalives_interval(KEEPALIVE);
    }
}

/// The options parsed from the URL's query string.
#[derive(Default)]
struct Options {
    /// The options that locate the server: `host`, `hostaddr` and `port`.
    place: Vec<String>,
    /// Options that the client library parses itself.
    session: Vec<String>,
    mode: Option<(SslMode, Check)>,
    has_own_mode: bool,
    ca: Option<PathBuf>,
    needless: Vec<String>,
}

impl Options {
    fn read(text: &str, variable: &Variables<'_>) -> Result<Options, String> {
        let (mut mode, mut root, mut options) = (None, variable("PGSSLROOTCERT"), Options::default());
        for option in text.split('&').filter(|option| !option.is_empty()) {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            match (key, value) {
                // The client library would take a list for one name.
                ("host", _) => options.place.extend(value.split(',').map(|host| format!("host={host}"))),
                ("hostaddr" | "port", _) => options.place.push(option.to_owned()),
                ("sslmode", _) => mode = Some(value.to_owned()),
                // This is JDBC's spelling, which libpq accepts too.
                ("ssl", "true") => mode = Some("require".to_owned()),
                ("sslrootcert", _) => {
                    let path = percent_decode_str(value).decode_utf8();
                    root = Some(path.map_err(|_| "sslrootcert is not UTF-8")?.into_owned());
                }
                ("keepalives_count", _) => options.session.push(format!("keepalives_retries={value}")),
                ("target_session_attrs", "any" | "read-write" | "primary") => {}
                ("target_session_attrs", _) => {
                    return Err(
                        "target_session_attrs must be read-write, because Windlass writes to the database"
                            .to_owned(),
                    );
                }
                ("gssencmode", "require") => {
                    return Err("GSSAPI is not supported; write gssencmode=disable".to_owned());
                }
                // This client never uses an older version of TLS, or a client certificate.
                ("ssl_min_protocol_version", "TLSv1" | "TLSv1.1" | "TLSv1.2")
                | ("sslcertmode", "allow" | "disable") => {}
                (key, _) if NEEDLESS.contains(&key) => options.needless.push(key.to_owned()),
                _ => options.session.push(option.to_owned()),
            }
        }
        options.has_own_mode = mode.is_some();
        let mode = mode.or_else(|| variable("PGSSLMODE"));
        let system = root.take_if(|root| root == "system").is_some();
        (options.mode, options.ca) = (ssl_mode(mode.as_deref(), system)?, root.map(PathBuf::from));
        Ok(options)
    }
}

/// Parses an `sslmode`. `system` says whether `sslrootcert` names the system's CAs.
fn ssl_mode(mode: Option<&str>, system: bool) -> Result<Option<(SslMode, Check)>, &'static str> {
    match mode {
        None => Ok(system.then_some(VERIFY_FULL)),
        Some("disable") => Ok(Some((SslMode::Disable, Check::Nothing))),
        Some("require" | "verify-full") => Ok(Some(VERIFY_FULL)),
        // As in libpq, the host name must be verified, because anyone can get a certificate from these CAs.
        Some("prefer" | "allow" | "verify-ca") if system => {
            Err("sslrootcert=system needs sslmode=verify-full")
        }
        Some("prefer" | "allow") => Ok(Some(PREFER)),
        Some("verify-ca") => Ok(Some((SslMode::Require, Check::Authority))),
        Some(_) => Err(
            "sslmode or PGSSLMODE must be disable, prefer, verify-ca, or verify-full (also written require)",
        ),
    }
}

#[cfg(test)]
#[path = "url_test.rs"]
mod tests;
