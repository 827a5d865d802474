//! Parses server addresses (`host:port` or `tls://host:port`, separated by commas, optionally followed by
//! `/namespace`), remembers the cluster nodes that servers advertise, and decides in which order to try them.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::pki_types::ServerName;
use windlass_protocol::limits::{NODE_ADDRESS_BYTES_MAX, NODES_TOLD_MAX};
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::wire::Nodes;

use crate::error::Error;
use crate::log;
use crate::mutex::Mutex;
use crate::tls::Tls;

/// Maximum number of addresses in one list. A longer list is treated as a configuration error.
const ADDRESSES_MAX: usize = 64;
/// The prefix of TLS addresses.
const SCHEME: &str = "tls://";

/// The address of one server.
#[derive(Debug, Clone)]
pub(crate) struct Address {
    /// The address as `host:port`. The host name is resolved again for every connection attempt.
    pub(crate) name: String,
    /// The TLS configuration and the name that the server's certificate must match. `None` for plain TCP.
    pub(crate) tls: Option<(Tls, ServerName<'static>)>,
}

/// The remote end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct ConnectedTo {
    /// The address that was dialled.
    pub(crate) address: Address,
    /// The socket address of the peer. In a cluster, the peer may be a standby that proxies the connection to
    /// the node that owns the queues.
    pub(crate) peer: SocketAddr,
}

/// An address to try in a round of connection attempts.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) address: Address,
    /// The index in the list of configured addresses, or `None` for an address that a server advertised.
    pub(crate) index: Option<usize>,
    /// The id of the cluster that the server must belong to. `None` for configured addresses, which are not
    /// checked.
    pub(crate) cluster: Option<[u8; 16]>,
    /// Whether this is the node that was last known to own the queues. That node may be down by now, so it
    /// gets a shorter handshake timeout.
    pub(crate) is_last_known_owner: bool,
}

/// The cluster nodes that a server has advertised.
#[derive(Debug, Default)]
struct LearntNodes {
    advertised: Option<Nodes>,
    owner: Option<Address>,
    others: Vec<Address>,
    /// Whether addresses that the application did not configure may be used.
    is_trusted: bool,
}

/// The server addresses that the application configured, and those that servers have advertised.
///
/// Each round of connection attempts starts after the server that was used last. A server that hangs may
/// still accept connections, so after a disconnect another server is tried first.
#[derive(Debug)]
pub(crate) struct Addresses {
    list: Vec<Address>,
    /// The namespace to ask for in the handshake. With `None`, the server chooses it by the access token.
    namespace: Option<NamespaceName>,
    next: AtomicUsize,
    /// The nodes that servers have advertised. `None` if node discovery is disabled with `follow(false)`, so
    /// that only the configured addresses are used.
    learnt: Option<Mutex<LearntNodes>>,
}

impl Addresses {
    /// Parses a comma-separated list of addresses. A CA file enables TLS for all of them, so that a forgotten
    /// `tls://` does not result in an unencrypted connection.
    pub(crate) fn parse(text: &str, ca: Option<&Path>) -> Result<Addresses, Error> {
        let list: Vec<&str> = text.split(',').map(str::trim).collect();
        if list.len() > ADDRESSES_MAX {
            return Err(Error::BadAddress(format!(
                "a list of {} addresses (at most {ADDRESSES_MAX})",
                list.len()
            )));
        }
        let (list, namespace) = without_namespace(&list)?;
        let hosts: Vec<&str> = list.iter().map(|part| host(part)).collect::<Result<_, _>>()?;
        let uses_tls = ca.is_some() || list.iter().any(|part| part.starts_with(SCHEME));
        let tls = if uses_tls { Some(Tls::new(ca)?) } else { None };
        let address = |(part, host): (&&str, &&str)| {
            let name = part.strip_prefix(SCHEME).unwrap_or(part).to_owned();
            let tls = match &tls {
                Some(tls) if ca.is_some() || part.starts_with(SCHEME) => {
                    let server_name = ServerName::try_from((*host).to_owned());
                    Some((tls.clone(), server_name.map_err(|_| Error::BadAddress((*part).to_owned()))?))
                }
                _ => None,
            };
            Ok(Address { name, tls })
        };
        let list = list.iter().zip(&hosts).map(address).collect::<Result<_, Error>>()?;
        Ok(Addresses { list, namespace, next: AtomicUsize::new(0), learnt: Some(Mutex::default()) })
    }

    pub(crate) fn namespace(&self) -> Option<&NamespaceName> {
        self.namespace.as_ref()
    }

    /// Returns the configured addresses for a connection to `namespace`. Nothing that was learnt is shared,
    /// because each namespace has its own owner.
    pub(crate) fn in_namespace(&self, namespace: NamespaceName) -> Addresses {
        let (list, learnt) = (self.list.clone(), self.learnt.as_ref().map(|_| Mutex::default()));
        Addresses { list, namespace: Some(namespace), next: AtomicUsize::new(0), learnt }
    }

    /// Sets whether the addresses of other nodes are learnt from the servers. Enabled by default.
    pub(crate) fn following(mut self, follow: bool) -> Addresses {
        self.learnt = follow.then(Mutex::default);
        self
    }

    fn learnt(&self) -> Option<MutexGuard<'_, LearntNodes>> {
        // The lock guards plain data that stays usable after a panic, so poisoning is ignored.
        self.learnt.as_ref().map(|learnt| learnt.lock())
    }

    /// Returns each address once, in the order in which to try them: first the node that was last known to
    /// own the queues, then the configured addresses, then the advertised addresses.
    pub(crate) fn round(&self) -> Vec<Candidate> {
        let next = self.next.load(Ordering::Relaxed) % self.list.len();
        let (before, behind) = self.list.split_at(next);
        let given = behind.iter().chain(before);
        let learnt = self.learnt();
        let owner = learnt.iter().filter_map(|learnt| learnt.owner.as_ref());
        let others = learnt.iter().flat_map(|learnt| &learnt.others);
        let advertised = learnt.as_ref().and_then(|learnt| learnt.advertised.as_ref());
        let mut round: Vec<Candidate> = Vec::new();
        for (address, is_last_known_owner) in
            owner.map(|a| (a, true)).chain(given.chain(others).map(|a| (a, false)))
        {
            if round.iter().any(|known| known.address.is_same_as(address)) {
                continue;
            }
            let index = self.list.iter().position(|given| given.is_same_as(address));
            let cluster = advertised.filter(|_| index.is_none()).map(|advertised| advertised.cluster);
            round.push(Candidate { address: address.clone(), index, cluster, is_last_known_owner });
        }
        round
    }

    /// Records the nodes that the connected server advertises.
    ///
    /// The handshake sends the access token before the server has identified itself, and behind a tunnel or
    /// address translation an advertised address can belong to another machine. A client with a token
    /// therefore uses new addresses only with TLS, or if it has reached a node at its advertised address.
    pub(crate) fn learn(&self, nodes: &Nodes, here: &ConnectedTo, has_token: bool) {
        let Some(mut learnt) = self.learnt() else { return };
        let is_listed = nodes.others.iter().chain([&nodes.owner]).any(|node| here.is_at_name(&node.native));
        let is_trusted = !has_token || here.address.tls.is_some() || is_listed;
        let is_known = learnt.advertised.as_ref() == Some(nodes);
        if is_known && learnt.owner.is_some() && (learnt.is_trusted || !is_trusted) {
            return;
        }
        if !is_trusted && learnt.advertised.is_none() {
            tracing::info!(
                server = here.address.name,
                "not connecting to other nodes, because the server's address is not one that they advertise; \
                 use TLS or the advertised addresses"
            );
        }
        let usable = |native| self.usable(native, here, is_trusted);
        *learnt = LearntNodes {
            advertised: Some(nodes.clone()),
            owner: usable(&nodes.owner.native),
            others: nodes
                .others
                .iter()
                .take(NODES_TOLD_MAX)
                .filter_map(|node| usable(&node.native))
                .collect(),
            is_trusted,
        };
    }

    /// Returns an advertised address if it is valid, and is trusted or configured.
    fn usable(&self, native: &str, here: &ConnectedTo, is_trusted: bool) -> Option<Address> {
        let is_configured = |address: &Address| self.list.iter().any(|given| given.is_same_as(address));
        here.learnt_address(native).filter(|address| is_trusted || is_configured(address))
    }

    /// Records the address of the new owner of the queues, which the previous owner announces during a
    /// hand-over.
    pub(crate) fn moved(&self, to: &str, here: &ConnectedTo) {
        if let Some(mut learnt) = self.learnt()
            && learnt.advertised.is_some()
            && let Some(next) = self.usable(to, here, learnt.is_trusted)
        {
            learnt.owner = Some(next);
        }
    }

    /// Returns the address of the last known owner and the id of its cluster.
    pub(crate) fn owner(&self) -> Option<(Address, [u8; 16])> {
        let learnt = self.learnt()?;
        Some((learnt.owner.clone()?, learnt.advertised.as_ref()?.cluster))
    }

    /// Ensures that the connected server is not tried first on the next reconnect, because it stopped
    /// responding without closing the connection. A server that hangs may still accept new connections.
    pub(crate) fn demote(&self, here: &ConnectedTo) {
        let Some(mut learnt) = self.learnt() else { return };
        if let Some(owner) = learnt.owner.take_if(|owner| here.is_at(owner)) {
            learnt.others.push(owner);
        }
    }

    /// Records that the configured address with this index accepted the connection. The next round of
    /// connection attempts starts with the address after it.
    pub(crate) fn mark_used(&self, index: usize) {
        self.next.store(index + 1, Ordering::Relaxed);
    }
}

impl Address {
    /// Whether both addresses have the same host and port, and either both or neither use TLS.
    fn is_same_as(&self, other: &Address) -> bool {
        self.name == other.name && self.tls.is_some() == other.tls.is_some()
    }
}

impl ConnectedTo {
    /// Whether this connection goes to the address `other`. Only the name and the peer's socket address are
    /// compared, without a DNS lookup.
    pub(crate) fn is_at(&self, other: &Address) -> bool {
        self.is_at_name(&other.name)
    }

    fn is_at_name(&self, name: &str) -> bool {
        self.address.name == name || name.parse() == Ok(self.peer)
    }

    /// Converts an address that the connected server advertised into an `Address`, or logs a warning if it is
    /// unusable.
    ///
    /// The result inherits the TLS settings of this connection, including the name that the certificate must
    /// match. Checking the certificate against a name that a server supplied would prove nothing.
    fn learnt_address(&self, native: &str) -> Option<Address> {
        match check_advertised(native, self.peer.ip()) {
            Ok(()) => Some(Address { name: native.to_owned(), tls: self.address.tls.clone() }),
            Err(why) => {
                let shown: String = native.escape_debug().take(NODE_ADDRESS_BYTES_MAX).collect();
                log::warning!(
                    address = shown,
                    server = self.address.name,
                    why,
                    "ignoring an unusable address that a server advertised"
                );
                None
            }
        }
    }
}

/// Checks that this machine can use an address advertised by the server at `advertised_by`. The error gives
/// the reason.
pub(crate) fn check_advertised(native: &str, advertised_by: IpAddr) -> Result<(), &'static str> {
    let well_formed = native.len() <= NODE_ADDRESS_BYTES_MAX
        && native.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
        && !native.contains("://");
    let Some(host) = host(native).ok().filter(|_| well_formed) else {
        return Err("the address is not of the form HOST:PORT");
    };
    let ip = host.parse::<IpAddr>().ok();
    if ip.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast()) {
        return Err("the address is a wildcard or multicast address; start that node with --advertise");
    }
    let is_loopback = ip.map_or_else(|| host.eq_ignore_ascii_case("localhost"), |ip| ip.is_loopback());
    if is_loopback && !advertised_by.to_canonical().is_loopback() {
        return Err("the address is a loopback address of another machine; start that node with --advertise");
    }
    Ok(())
}

/// Removes the suffix `/namespace` from the addresses. It applies to the whole list, and may be repeated.
fn without_namespace<'a>(list: &[&'a str]) -> Result<(Vec<&'a str>, Option<NamespaceName>), Error> {
    let (mut addresses, mut namespace) = (Vec::new(), None::<NamespaceName>);
    for &part in list {
        let start = part.find("://").map_or(0, |at| at + "://".len());
        let (address, path) = part.split_at(part[start..].find('/').map_or(part.len(), |at| start + at));
        host(address).map_err(|_| Error::BadAddress(part.to_owned()))?;
        addresses.push(address);
        let path = path.trim_matches('/');
        if path.is_empty() {
            continue;
        }
        let invalid =
            |cause: String| Error::Invalid(format!("the server address {part:?} is invalid: {cause}"));
        if let Some(name) = path.strip_prefix("n/") {
            return Err(invalid(format!("/n/ is only for HTTP; write {address}/{name}")));
        }
        let name = path.parse::<NamespaceName>().map_err(|error| invalid(error.0))?;
        if let Some(other) = namespace.as_ref().filter(|other| **other != name) {
            return Err(invalid(format!("an earlier address names the namespace {other}")));
        }
        namespace = Some(name);
    }
    Ok((addresses, namespace))
}

/// Returns the host of an address, without the brackets of an IPv6 address.
fn host(part: &str) -> Result<&str, Error> {
    let bad = || Error::BadAddress(part.to_owned());
    let rest = part.strip_prefix(SCHEME).unwrap_or(part);
    let (host, port) = rest.rsplit_once(':').ok_or_else(bad)?;
    if host.is_empty() || host.contains("://") || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err(bad());
    }
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    Ok(bare.filter(|bare| bare.parse::<Ipv6Addr>().is_ok()).unwrap_or(host))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.tls.is_some() { SCHEME } else { "" }, self.name)
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list: Vec<String> = self.list.iter().map(Address::to_string).collect();
        f.write_str(&list.join(", "))?;
        self.namespace.iter().try_for_each(|namespace| write!(f, "/{namespace}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_list_accepts_host_names_and_ipv6_addresses() {
        let list = Addresses::parse("127.0.0.1:7421, queue.example:7421,[::1]:7421", None);
        let list = list.expect("three good addresses");
        let names: Vec<&str> = list.list.iter().map(|address| address.name.as_str()).collect();
        assert_eq!(names, ["127.0.0.1:7421", "queue.example:7421", "[::1]:7421"]);
        assert!(list.list.iter().all(|address| address.tls.is_none()));
    }

    #[test]
    fn namespace_after_any_address_applies_to_the_whole_list() {
        let shown = |text| Addresses::parse(text, None).expect("good addresses").to_string();
        for text in ["a:1,[::1]:2/shop", "a:1/shop, [::1]:2/shop/\n", "a:1/shop,[::1]:2"] {
            assert_eq!(shown(text), "a:1, [::1]:2/shop");
        }
        assert_eq!(shown("a:1/"), "a:1");
        for (text, cause) in [
            ("a:1/shop,b:1/blog", "names the namespace shop"),
            ("a:1/n/shop", "write a:1/shop"),
            ("a:1/shop/eu", "'/'"),
            ("a/shop", "\"a/shop\" is not a server address"),
            ("http://a:1/n/shop", "is not a server address"),
        ] {
            let error = Addresses::parse(text, None).expect_err(text).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn accepted_address_list_is_parsed_to_the_same_value_after_it_is_displayed() {
        const PARTS: [&str; 10] = ["a:1", "a:1", "/", "/", "shop", "n", ",", " ", "://", "店"];
        let mut accepted = 0;
        for number in 0..100_000_u32 {
            let text: String =
                number.to_string().bytes().map(|digit| PARTS[usize::from(digit - b'0')]).collect();
            let Ok(list) = Addresses::parse(&text, None) else { continue };
            let again = Addresses::parse(&list.to_string(), None).expect("the displayed form is valid");
            assert_eq!(
                (again.to_string(), again.namespace()),
                (list.to_string(), list.namespace()),
                "{text}"
            );
            accepted += usize::from(list.namespace().is_some());
        }
        assert!(accepted > 100, "only {accepted} lists had a namespace");
    }

    #[test]
    fn reconnect_tries_the_next_address_before_the_last_used_one() {
        let list = Addresses::parse("a:1,b:1,c:1", None).expect("good addresses");
        let round = || {
            let named = |at: Candidate| (at.index.expect("a configured address"), at.address.name);
            list.round().into_iter().map(named).collect::<Vec<_>>()
        };
        let named = |places: [usize; 3]| places.map(|index| (index, ["a:1", "b:1", "c:1"][index].to_owned()));
        assert_eq!(round(), named([0, 1, 2]));
        assert_eq!(round(), named([0, 1, 2]), "a round without a connection must not change the order");
        list.mark_used(1);
        assert_eq!(round(), named([2, 0, 1]));
        list.mark_used(2);
        assert_eq!(round(), named([0, 1, 2]));
    }

    fn here(list: &Addresses, index: usize, peer: &str) -> ConnectedTo {
        ConnectedTo { address: list.list[index].clone(), peer: peer.parse().expect("an address") }
    }

    fn nodes(owner: &str, others: &[&str]) -> Nodes {
        let node = |native: &str| windlass_protocol::wire::NodeAt {
            name: "n".to_owned(),
            native: native.to_owned(),
        };
        Nodes { cluster: [1; 16], owner: node(owner), others: others.iter().map(|at| node(at)).collect() }
    }

    fn names(list: &Addresses) -> Vec<String> {
        list.round().into_iter().map(|at| at.address.to_string()).collect()
    }

    #[test]
    fn reconnect_tries_the_owner_first_and_advertised_addresses_last() {
        let list = Addresses::parse("a:1,b:1", None).expect("good addresses");
        let at = here(&list, 0, "10.0.0.1:1");
        list.learn(&nodes("b:1", &["c:1", "a:1", "d:1"]), &at, false);
        assert_eq!(names(&list), ["b:1", "a:1", "c:1", "d:1"]);
        let checks: Vec<_> =
            list.round().iter().map(|at| (at.cluster.is_some(), at.is_last_known_owner)).collect();
        assert_eq!(checks, [(false, true), (false, false), (true, false), (true, false)]);
        list.moved("d:1", &at);
        assert_eq!(names(&list), ["d:1", "a:1", "b:1", "c:1"]);
        list.learn(&nodes("e:1", &["a:1"]), &at, false);
        assert_eq!(names(&list), ["e:1", "a:1", "b:1"], "nodes that are no longer advertised are removed");
        list.demote(&here(&list, 0, "10.0.0.1:1"));
        assert_eq!(names(&list)[0], "e:1", "the silent server was not the owner");
        let silent = ConnectedTo { address: list.round()[0].address.clone(), peer: at.peer };
        list.demote(&silent);
        assert_eq!(names(&list), ["a:1", "b:1", "e:1"]);
        let many: Vec<String> = (0..100).map(|n| format!("m{n}:1")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        list.learn(&nodes("a:1", &many), &at, false);
        assert_eq!(list.round().len(), 2 + NODES_TOLD_MAX);
    }

    #[test]
    fn client_with_a_token_and_no_tls_learns_addresses_only_from_an_advertised_one() {
        let list = Addresses::parse("tunnel:1,b:1", None).expect("good addresses");
        let tunnel = here(&list, 0, "127.0.0.1:1");
        list.learn(&nodes("10.0.0.7:1", &["b:1", "c:1"]), &tunnel, true);
        list.moved("c:1", &tunnel);
        assert_eq!(names(&list), ["tunnel:1", "b:1"]);
        assert!(list.owner().is_none());
        list.moved("b:1", &tunnel);
        assert_eq!(names(&list), ["b:1", "tunnel:1"], "a configured owner is still preferred");
        // The first connection matches a node by its name, and the second by its IP address.
        for (index, peer) in [(1, "10.0.0.8:1"), (0, "10.0.0.7:1")] {
            let list = Addresses::parse("queue:1,b:1", None).expect("good addresses");
            list.learn(&nodes("10.0.0.7:1", &["b:1", "c:1"]), &here(&list, index, peer), true);
            assert_eq!(names(&list), ["10.0.0.7:1", "queue:1", "b:1", "c:1"]);
        }
    }

    #[test]
    fn advertised_addresses_are_ignored_if_node_discovery_is_disabled() {
        let list = Addresses::parse("a:1", None).expect("a good address").following(false);
        let at = here(&list, 0, "10.0.0.1:1");
        list.learn(&nodes("b:1", &["c:1"]), &at, false);
        list.moved("c:1", &at);
        list.demote(&at);
        assert!(names(&list) == ["a:1"] && list.owner().is_none());
    }

    #[test]
    fn advertised_address_inherits_the_tls_settings_of_the_server_that_advertised_it() {
        let list = Addresses::parse("tls://queue.example:1,b:1", None);
        // Skip the test on a system without root certificates, where TLS cannot be set up.
        let Ok(list) = list else { return };
        list.learn(&nodes("10.0.0.7:1", &["b:1"]), &here(&list, 0, "10.0.0.1:1"), true);
        let round = list.round();
        assert_eq!(names(&list), ["tls://10.0.0.7:1", "tls://queue.example:1", "b:1", "tls://b:1"]);
        for at in [0, 1, 3] {
            let (_, name) = round[at].address.tls.as_ref().expect("TLS");
            assert_eq!(name.to_str(), "queue.example", "the certificate must match the configured name");
        }
        assert!(round[3].cluster.is_some() && round[2].cluster.is_none());
    }

    #[test]
    fn unusable_advertised_addresses_are_rejected() {
        let (far, near): (IpAddr, IpAddr) = ([10, 0, 0, 1].into(), [127, 0, 0, 1].into());
        let long = format!("{}:1", "x".repeat(NODE_ADDRESS_BYTES_MAX));
        for bad in [
            "",
            "a",
            "a:0",
            ":1",
            "tls://a:1",
            "a:1,b:1",
            "a b:1",
            "a\n:1",
            "0.0.0.0:1",
            "[::]:1",
            "224.0.0.1:1",
            &long,
        ] {
            assert!(
                check_advertised(bad, far).is_err() && check_advertised(bad, near).is_err(),
                "{bad:?} was accepted"
            );
        }
        for own in ["127.0.0.1:1", "localhost:1", "[::1]:1", "127.9.9.9:1"] {
            assert!(check_advertised(own, far).is_err() && check_advertised(own, near).is_ok(), "{own}");
        }
        for good in ["10.0.0.2:7421", "node-b.queue.svc:7421", "[2001:db8::1]:7421"] {
            assert_eq!(check_advertised(good, far), Ok(()));
        }
    }

    #[test]
    fn tls_is_enabled_by_a_tls_address_prefix_or_by_a_ca_file() {
        let mut ca = tempfile::NamedTempFile::new().expect("a file");
        let signed = rcgen::generate_simple_self_signed(["queue.example".to_owned()]).expect("a certificate");
        std::io::Write::write_all(&mut ca, signed.cert.pem().as_bytes()).expect("written");
        let list = Addresses::parse("queue.example:1,[::1]:2", Some(ca.path())).expect("good addresses");
        let server_name: Vec<String> = list
            .list
            .iter()
            .filter_map(|at| at.tls.as_ref())
            .map(|(_, name)| name.to_str().into_owned())
            .collect();
        assert_eq!(server_name, ["queue.example", "::1"]);
        assert_eq!(list.to_string(), "tls://queue.example:1, tls://[::1]:2");
        let list = Addresses::parse("tls://queue.example:1", Some(ca.path())).expect("a good address");
        assert_eq!(list.list.first().map(|at| at.name.as_str()), Some("queue.example:1"));
    }

    #[test]
    fn error_for_an_unusable_ca_file_contains_its_path() {
        for (ca, why) in [("/nowhere/ca.pem", "cannot be read"), (file!(), "")] {
            let error = Addresses::parse("tls://a:1", Some(Path::new(ca))).expect_err("refused").to_string();
            assert!(error.contains(ca) && error.contains(why), "{error}");
        }
    }

    #[test]
    fn malformed_server_addresses_are_rejected() {
        let bad = [
            "",
            "localhost",
            "localhost:",
            ":7421",
            "localhost:0",
            "localhost:99999",
            "a:1,,b:2",
            "http://a:1",
        ];
        for bad in bad.into_iter().chain(["tls://a", "tls://:1", "tcp://a:1"]) {
            assert!(matches!(Addresses::parse(bad, None), Err(Error::BadAddress(_))), "{bad:?} was accepted");
        }
    }
}
