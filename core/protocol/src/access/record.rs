//! Defines how access tokens and audit entries are stored: one byte for the layout version, followed by the
//! struct in bincode 2's standard configuration. Changing a struct requires a new layout version, with its
//! own decoder and a test with golden bytes.

use bincode::{Decode, Encode};
use bytes::Bytes;

use super::{AccessTokenId, Grant, Operation, QueuePattern, Role, TokenRole};
use crate::job::{BadRecord, body_of};
use crate::time::Timestamp;

const LAYOUT: u8 = 1;
/// The layout of a token that may not subscribe to all topics. The topics follow the fields of [`LAYOUT`].
const LAYOUT_WITH_TOPICS: u8 = 2;
const ALL_TOPICS: &str = "#";

/// The fields of a token in [`LAYOUT`].
type TokenFields =
    (AccessTokenId, String, Role, Vec<QueuePattern>, Timestamp, Option<Timestamp>, [u8; 32], Option<String>);

/// A stored access token. It does not contain the secret, only its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessTokenRecord {
    /// The token's id.
    pub id: AccessTokenId,
    /// The token's name, which is unique among tokens.
    pub name: String,
    /// The token's role.
    pub role: Role,
    /// The queues that the token is limited to. Empty means all queues.
    pub queues: Vec<QueuePattern>,
    /// The topics that a limited token may subscribe to.
    pub topics: Vec<String>,
    /// When the token was created.
    pub created_at: Timestamp,
    /// When the token expires. `None` means never.
    pub expires_at: Option<Timestamp>,
    /// SHA-256 of the secret.
    pub hash: [u8; 32],
    /// The password for Faktory clients, if the token is valid on the Faktory port. It is stored in plain
    /// text, because the salted hash that clients send can only be verified with the password itself.
    pub faktory: Option<String>,
}

impl AccessTokenRecord {
    /// Returns the rights that the token grants.
    pub fn grant(&self) -> Grant {
        Grant { role: self.role, queues: self.queues.clone(), topics: self.topics.clone() }
    }

    /// Returns whether some topics are closed to the token, which older versions would not enforce.
    pub fn limits_topics(&self) -> bool {
        self.topics != all_topics(&self.queues)
    }
}

/// Returns the topics of a token that may subscribe to everything. An unlimited token needs none.
fn all_topics(queues: &[QueuePattern]) -> Vec<String> {
    Vec::from_iter((!queues.is_empty()).then(|| ALL_TOPICS.to_owned()))
}

impl std::fmt::Debug for AccessTokenRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenRecord({} {} {})", self.id, self.name, self.role)
    }
}

/// An entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AuditRecord {
    /// The time of the operation.
    pub at: Timestamp,
    /// The token's name, or a fixed name for callers without one.
    pub who: String,
    /// The id of the caller's token, if the caller used a stored token.
    pub token: Option<AccessTokenId>,
    /// The caller's network address. Empty for calls from within this process.
    pub from: String,
    /// Name of the operation.
    pub operation: String,
    /// The target of the operation.
    pub target: String,
    /// Number of changed objects.
    pub count: u64,
    /// The error message, if the operation failed.
    pub error: Option<String>,
}

impl AuditRecord {
    /// Returns whether a producer, worker or web token can cause such an entry. These entries have a limit of
    /// their own, so that an application cannot push those of the operators out of the log.
    pub fn is_routine(&self) -> bool {
        let is_routine = |it: &Operation| it.name() == self.operation && Role::Worker.allows(it.need());
        TokenRole::of(&self.who, Role::Producer) == TokenRole::Web || Operation::ALL.iter().any(is_routine)
    }
}

fn encode<T: Encode>(layout: u8, value: &T) -> Bytes {
    let mut out = vec![layout];
    crate::codec::encode_into(&mut out, value);
    out.into()
}

fn decode<T: Decode<()>>(layout: u8, bytes: &[u8]) -> Result<T, BadRecord> {
    crate::codec::decode_exact(body_of(bytes, layout)?).map_err(|e| BadRecord::Damaged(e.to_string()))
}

/// Encodes a token.
pub fn encode_token(record: &AccessTokenRecord) -> Bytes {
    let AccessTokenRecord { id, name, role, queues, topics, created_at, expires_at, hash, faktory } = record;
    let fields = (id, name, role, queues, created_at, expires_at, hash, faktory);
    if record.limits_topics() {
        encode(LAYOUT_WITH_TOPICS, &(fields, topics))
    } else {
        encode(LAYOUT, &fields)
    }
}

/// Decodes a token.
///
/// # Errors
/// [`BadRecord`] for bytes that are not a complete record of a known layout.
pub fn decode_token(bytes: &[u8]) -> Result<AccessTokenRecord, BadRecord> {
    let (fields, topics): (TokenFields, _) = match bytes.first() {
        Some(&LAYOUT) => (decode(LAYOUT, bytes)?, None),
        _ => decode(LAYOUT_WITH_TOPICS, bytes).map(|(fields, topics)| (fields, Some(topics)))?,
    };
    let (id, name, role, queues, created_at, expires_at, hash, faktory) = fields;
    let topics = topics.unwrap_or_else(|| all_topics(&queues));
    Ok(AccessTokenRecord { id, name, role, queues, topics, created_at, expires_at, hash, faktory })
}

/// Encodes an audit entry.
pub fn encode_audit(record: &AuditRecord) -> Bytes {
    encode(LAYOUT, record)
}

/// Decodes an audit entry.
///
/// # Errors
/// The same errors as [`decode_token`].
pub fn decode_audit(bytes: &[u8]) -> Result<AuditRecord, BadRecord> {
    decode(LAYOUT, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> AccessTokenRecord {
        AccessTokenRecord {
            id: AccessTokenId(0x0123),
            name: "ci".to_owned(),
            role: Role::Worker,
            queues: vec!["mail*".parse().unwrap()],
            topics: vec!["#".to_owned()],
            created_at: Timestamp(1_000_000),
            expires_at: Some(Timestamp(2_000_000)),
            hash: [7; 32],
            faktory: None,
        }
    }

    fn entry() -> AuditRecord {
        AuditRecord {
            at: Timestamp(1_000_000),
            who: "ops".to_owned(),
            token: Some(AccessTokenId(1)),
            from: "127.0.0.1:9".to_owned(),
            operation: "queue.pause".to_owned(),
            target: "queue mail".to_owned(),
            count: 1,
            error: None,
        }
    }

    /// Later versions must be able to read these bytes.
    #[test]
    fn token_record_encoding_matches_the_golden_bytes() {
        let hex = hex::encode::<Bytes>;
        let hash = "07".repeat(32);
        assert_eq!(
            hex(encode_token(&token())),
            format!("01fb23010263690101056d61696c2afc40420f0001fc80841e00{hash}00")
        );
        assert_eq!(
            hex(encode_audit(&entry())),
            "01fc40420f00036f707301010b3132372e302e302e313a390b71756575652e70617573650a7175657565206d61696c0100"
        );
        assert_eq!(decode_token(&encode_token(&token())), Ok(token()));
        assert_eq!(decode_audit(&encode_audit(&entry())), Ok(entry()));
    }

    #[test]
    fn token_with_fewer_topics_has_the_second_layout() {
        assert!(!token().limits_topics());
        for (topics, end) in [(Vec::new(), &b"\0"[..]), (vec!["a.*".to_owned()], b"\x01\x03a.*")] {
            let record = AccessTokenRecord { topics, ..token() };
            let bytes = encode_token(&record);
            assert_eq!(bytes, [&[2][..], &encode_token(&token())[1..], end].concat());
            assert_eq!(decode_token(&bytes), Ok(record));
        }
    }

    #[test]
    fn damaged_token_record_is_distinguished_from_a_newer_layout() {
        let bytes = encode_token(&token());
        assert!(matches!(decode_token(&bytes[..bytes.len() - 1]), Err(BadRecord::Damaged(_))));
        assert_eq!(decode_token(&[9, 0]), Err(BadRecord::TooNew(9)));
        assert!(matches!(decode_token(&[]), Err(BadRecord::Damaged(_))));
        assert_eq!(format!("{:?}", token()), "TokenRecord(0000000000000123 ci worker)");
    }
}
