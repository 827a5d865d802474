//! Tests authorisation on the Faktory port: every command with every role, using real salted passwords.

use std::time::Duration;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use sha2::{Digest, Sha256};
use windlass_core::access::Role;
use windlass_core::job::JobState;
use windlass_core::requests::{AccessTokenSpec, JobQuery, ops};
use windlass_tests::wait::until;

use crate::access::support::{limited, make, server_with_tokens};

/// Every command, paired with the first letters of the roles that may use it (producer, worker, viewer,
/// operator, admin).
pub(crate) const COMMANDS: [(&str, &str); 17] = [
    (r#"PUSH {"jid":"job-1-aaaa","jobtype":"k","args":[]}"#, "pwoa"),
    (r#"PUSHB [{"jid":"job-2-aaaa","jobtype":"k","args":[]}]"#, "pwoa"),
    ("FETCH default", "wa"),
    (r#"ACK {"jid":"job-x-aaaa"}"#, "wa"),
    (r#"FAIL {"jid":"job-x-aaaa"}"#, "wa"),
    (r#"BEAT {"wid":"w"}"#, "wa"),
    ("INFO", "voa"),
    ("QUEUE LATENCY default", "voa"),
    ("QUEUE PAUSE absent", "oa"),
    ("QUEUE RESUME absent", "oa"),
    ("QUEUE REMOVE absent", "oa"),
    (r#"MUTATE {"cmd":"clear","target":"dead"}"#, "oa"),
    ("FLUSH", "a"),
    ("BATCH NEW {}", "pwvoa"),
    ("TRACK GET x", "pwvoa"),
    ("PUSH", "pwvoa"),
    ("NONSENSE", "pwvoa"),
];

pub(crate) struct Peer {
    stream: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Peer {
    /// Connects and answers the password challenge. Returns the peer and the server's response.
    pub(crate) fn connect(at: SocketAddr, password: &str, wid: &str) -> (Peer, String) {
        let stream = TcpStream::connect(at).expect("the port is open");
        stream
            .set_read_timeout(Some(std::time::Duration::from_secs(30)))
            .expect("the socket can be configured");
        let reader = BufReader::new(stream.try_clone().expect("the socket can be configured"));
        let mut peer = Peer { stream, reader };
        let hi = peer.line();
        let hi: serde_json::Value = serde_json::from_str(hi.trim_start_matches("+HI ")).expect("a greeting");
        let salt = hi["s"].as_str().expect("the greeting has a salt");
        let mut sum = Sha256::new().chain_update(password).chain_update(salt).finalize();
        for _ in 1..hi["i"].as_u64().expect("the greeting has an iteration count") {
            sum = Sha256::digest(sum);
        }
        let digits: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
        let response = peer.ask(&format!(r#"HELLO {{"v":2,"wid":"{wid}","pwdhash":"{digits}"}}"#));
        (peer, response)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        // Return an empty line if the connection is closed.
        let _ = self.reader.read_line(&mut line);
        line.trim_end().to_owned()
    }

    pub(crate) fn ask(&mut self, line: &str) -> String {
        // Ignore write errors, so that a closed connection gives an empty response.
        let _ = self.stream.write_all(format!("{line}\r\n").as_bytes());
        let answer = self.line();
        if let Some(length) = answer.strip_prefix('$').and_then(|text| text.parse::<usize>().ok()) {
            let mut body = vec![0; length + 2];
            self.reader.read_exact(&mut body).expect("a bulk string");
        }
        answer
    }
}

fn is_denied(answer: &str) -> bool {
    answer.starts_with("-ERR ") && (answer.contains("does not allow") || answer.contains("is limited to"))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_may_use_only_its_permitted_faktory_commands() {
    let (server, tokens) = server_with_tokens(true).await;
    let at = server.node().faktory_addr().expect("the Faktory port is open");
    for (role, token) in &tokens {
        let password = token.faktory_password.as_deref().expect("the token has a Faktory password");
        let (mut peer, response) = Peer::connect(at, password, "w");
        assert_eq!(response, "+OK", "{role}");
        for (command, who) in COMMANDS {
            let answer = peer.ask(command);
            let may = who.contains(&role.name()[..1]);
            assert_eq!(!is_denied(&answer), may, "{role} {command}: {answer}");
        }
        // A token's secret and its Faktory password are not interchangeable.
        assert_eq!(Peer::connect(at, &token.secret, "w").1, "-ERR Invalid password");
        assert!(crate::access::support::connect(&server, password).await.is_err());
    }
    assert_eq!(Peer::connect(at, "", "w").1, "-ERR Invalid password");
}

#[tokio::test(flavor = "multi_thread")]
async fn token_queue_scope_and_revocation_apply_to_faktory_clients() {
    let (server, _) = server_with_tokens(true).await;
    let at = server.node().faktory_addr().expect("the Faktory port is open");
    let spec = AccessTokenSpec { faktory: true, ..limited("mail", Role::Admin, &["mail*"]) };
    let error = make(&server, spec.clone()).await.expect_err("an admin token cannot be limited to queues");
    assert!(error.message.contains("cannot be limited"), "{error}");
    let token =
        make(&server, AccessTokenSpec { role: Role::Worker, ..spec }).await.expect("the token is created");
    let password = token.faktory_password.expect("the token has a Faktory password");
    let (mut peer, response) = Peer::connect(at, &password, "w");
    assert_eq!(response, "+OK");
    let push = |queue: &str| {
        format!(r#"PUSH {{"jid":"job-{queue}-aaaa","jobtype":"k","queue":"{queue}","args":[]}}"#)
    };
    assert_eq!(peer.ask(&push("mail")), "+OK");
    assert!(is_denied(&peer.ask(&push("other"))));
    assert!(is_denied(&peer.ask("FETCH mail other")));
    assert!(peer.ask("FETCH mail").starts_with('$'));
    assert_eq!(peer.ask(r#"ACK {"jid":"job-mail-aaaa"}"#), "+OK");
    assert_eq!(peer.ask(r#"PUSH {"jid":"job-held-aaaa","jobtype":"k","queue":"mail","args":[]}"#), "+OK");
    assert!(peer.ask("FETCH mail").starts_with('$'));
    server.api().call(ops::RevokeToken { token: "mail".to_owned() }).await.expect("revoked");
    let last = peer.line();
    assert!(last.contains("revoked"), "{last}");
    assert_eq!(peer.ask("FETCH mail"), "", "the connection is closed");
    assert_eq!(Peer::connect(at, &password, "w").1, "-ERR Invalid password");
    // The job is released despite its 30-minute reservation, because its worker can no longer report.
    until("the job is ready again", Duration::from_secs(20), async || {
        let ready = JobQuery { state: Some(JobState::Ready), ..JobQuery::default() };
        let page = server.api().call(ops::SearchJobs::from(ready)).await.expect("the jobs are listed");
        page.jobs.iter().any(|job| job.crashes == 0 && job.attempt == 0)
    })
    .await
    .expect("the condition holds in time");
}
