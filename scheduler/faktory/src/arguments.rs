//! Parses the arguments of `ACK` and `BEAT`.
//!
//! - A worker is shown as quiet or terminating after it reports that state in a `BEAT` on any connection:
//!   `BEAT {"wid":"…","current_state":"quiet"}`.
//! - The error for an unknown wid is spelled `Unknown worker`, as the Go worker expects.

use crate::json::object;

/// Parses the jid from the argument of `ACK`.
///
/// # Errors
/// On failure, returns the error message to send to the worker.
pub(super) fn jid_of_ack(text: &str) -> Result<String, String> {
    let jid = object(text, &["jid"]).and_then(|fields| fields.read::<String>("jid"));
    jid.ok().flatten().filter(|jid| !jid.is_empty()).ok_or_else(|| format!("invalid ACK {text}"))
}

/// The argument of `BEAT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Beat {
    pub(super) wid: String,
    pub(super) current_state: Option<String>,
    pub(super) rss_kb: Option<i64>,
}

impl Beat {
    /// Parses the JSON argument of `BEAT`.
    ///
    /// # Errors
    /// On failure, returns the error message to send to the worker.
    pub(super) fn read(text: &str) -> Result<Beat, String> {
        let read = || {
            let fields = object(text, &["wid", "current_state", "rss_kb"])?;
            let wid = fields.read::<String>("wid")?.filter(|wid| !wid.is_empty()).ok_or("no wid")?;
            Ok::<_, String>(Beat {
                wid,
                current_state: fields.read("current_state")?,
                rss_kb: fields.read("rss_kb")?,
            })
        };
        read().map_err(|_| format!("invalid BEAT {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_ack_and_beat_arguments_are_rejected() {
        assert_eq!(jid_of_ack(r#"{"jid":"12345678","x":1}"#).as_deref(), Ok("12345678"));
        for wrong in ["{}", "[]", "[\"12345678\"]", "nope", r#"{"jid":1}"#, r#"{"jid":""}"#] {
            assert_eq!(jid_of_ack(wrong), Err(format!("invalid ACK {wrong}")));
        }
        let beat = Beat::read(r#"{"wid":"w","current_state":"quiet","rss_kb":12}"#).expect("fine");
        assert_eq!(
            (beat.wid.as_str(), beat.current_state.as_deref(), beat.rss_kb),
            ("w", Some("quiet"), Some(12))
        );
        assert!(Beat::read("{}").is_err() && Beat::read(r#"{"wid":"w","rss_kb":"much"}"#).is_err());
    }

    #[test]
    fn field_names_are_case_insensitive() {
        assert_eq!(jid_of_ack(r#"{"Jid":"12345678"}"#).as_deref(), Ok("12345678"));
        let beat = Beat::read(r#"{"Wid":"w","Current_State":"quiet","RSS_KB":12}"#).expect("fine");
        assert_eq!((beat.current_state.as_deref(), beat.rss_kb), (Some("quiet"), Some(12)));
    }
}
