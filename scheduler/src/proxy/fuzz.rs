//! The entry point to the proxy's decoder for fuzz tests. It panics if the decoder violates an invariant.

use super::health_probe::{self, RequestHead};

/// Reads the head of an HTTP request. A decision about the first bytes must not change when more arrive.
pub fn http_head(bytes: &[u8]) {
    let whole = health_probe::classify(bytes);
    for end in 0..bytes.len().min(32) {
        let early = health_probe::classify(&bytes[..end]);
        assert!(early == RequestHead::Unfinished || early == whole, "{early:?} became {whole:?}");
    }
    assert!(health_probe::languages_of_page(bytes).is_none() || health_probe::is_complete(bytes));
}
