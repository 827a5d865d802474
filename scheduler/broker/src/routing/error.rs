//! Defines the errors that prevent the router from starting.

use windlass_core::requests::ApiError;
use windlass_core::routing::RecoverError;
use windlass_core::store::ReadError;
use windlass_core::transfer::TransferError;

/// The error returned when the topology cannot be recovered at startup.
#[derive(Debug, thiserror::Error)]
pub enum RoutingRecoverError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A record cannot be read.
    #[error("the declaration of {0:?} cannot be read: the store is damaged")]
    Record(String),
    /// The unfinished transfers of messages to queues cannot be read.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// A queue could not be opened or did not respond.
    #[error(transparent)]
    Queue(#[from] ApiError),
}

impl From<RecoverError> for RoutingRecoverError {
    fn from(error: RecoverError) -> RoutingRecoverError {
        match error {
            RecoverError::Read(error) => RoutingRecoverError::Read(error),
            RecoverError::Record(name) => RoutingRecoverError::Record(name),
        }
    }
}
