//! Carries calls and their results on the native port.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::{Arguments, Call};
use crate::access::Target;
use crate::requests::{ApiError, ErrorCode, Response};

/// A call whose name or arguments this version cannot read. It gets an error, and the connection stays open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownCall {
    name: String,
    json: String,
    /// The error for the client.
    pub error: ApiError,
}

impl Arguments for UnknownCall {
    fn target(&self) -> Target<'_> {
        Target::Nothing
    }
}

impl Call {
    /// Creates a call from its name and the JSON of its arguments, even if this version cannot read them.
    #[must_use]
    pub fn named(name: String, json: String) -> Call {
        let error = match Call::parse(&name, json.as_bytes()) {
            Some(Ok(call)) => return call,
            Some(Err(error)) => ApiError::new(ErrorCode::Invalid, error.to_string()),
            None => ApiError::new(
                ErrorCode::Unsupported,
                format!("this server has no call {name:.100}; update it"),
            ),
        };
        Call::Unknown(UnknownCall { name, json, error })
    }
}

impl Encode for Call {
    fn encode<E: Encoder>(&self, out: &mut E) -> Result<(), EncodeError> {
        match self {
            Call::Unknown(UnknownCall { name, json, .. }) => (name, json).encode(out),
            known => (known.operation().name(), to_json(known)).encode(out),
        }
    }
}

impl<C> Decode<C> for Call {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Call, DecodeError> {
        Decode::decode(from).map(|(name, json)| Call::named(name, json))
    }
}

bincode::impl_borrow_decode!(Call);

fn to_json(value: &impl Serialize) -> String {
    // Serialising plain data cannot fail.
    serde_json::to_string(value).unwrap_or_default()
}

/// The JSON of a call's result.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CallOutput(String);

impl Serialize for CallOutput {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<&RawValue>(&self.0).map_err(serde::ser::Error::custom)?.serialize(out)
    }
}

impl Response {
    /// Creates the response to a call.
    #[must_use]
    pub fn of_call(output: impl Serialize) -> Response {
        Response::Output(CallOutput(to_json(&output)))
    }

    /// Returns the result of a call, or `None` if the response has another type.
    #[must_use]
    pub fn output<T: DeserializeOwned>(&self) -> Option<T> {
        let Response::Output(CallOutput(json)) = self else { return None };
        serde_json::from_str(json).ok()
    }
}
