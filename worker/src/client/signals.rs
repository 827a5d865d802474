//! Sends signals so that each arrives once.

use serde::Serialize;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::SignalSent;
use windlass_protocol::requests::ops::{Recipient, SendSignal};

use super::Client;
use crate::error::Error;
use crate::job::random_id;

/// The options of [`JobHandle::signal_with`](crate::JobHandle::signal_with).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct SignalOptions {
    key: Option<String>,
    turn: Option<String>,
}

impl SignalOptions {
    /// Makes a later signal with the same name and key a duplicate, even in another turn of a loop. By
    /// default each call has a random key, which covers the client's own retries.
    pub fn idempotency_key(self, key: impl Into<String>) -> SignalOptions {
        SignalOptions { key: Some(key.into()), ..self }
    }

    /// Makes the server refuse the signal unless the job is in this [turn](crate::JobCtx::turn).
    pub fn turn(self, turn: impl Into<String>) -> SignalOptions {
        SignalOptions { turn: Some(turn.into()), ..self }
    }
}

impl Client {
    pub(super) async fn send_signal<T: Serialize + ?Sized>(
        &self,
        to: Recipient,
        name: &str,
        value: &T,
        options: SignalOptions,
    ) -> Result<SignalSent, Error> {
        let value = Payload::json(crate::json::to_vec(value).map_err(Error::Encode)?);
        let key = Some(options.key.unwrap_or_else(|| random_id().to_string()));
        let signal = SendSignal { key, turn: options.turn, ..SendSignal::new(to, name.to_owned(), value) };
        self.call_with_retries(signal).await
    }
}
