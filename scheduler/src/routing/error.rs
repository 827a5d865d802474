//! Why the router cannot start.

use windlass_core::requests::ApiError;
use windlass_core::routing::RecoverError;
use windlass_core::store::ReadError;
use windlass_core::transfer::TransferError;

/// Why the topology could not be read at the start.
#[derive(Debug, thiserror::Error)]
pub enum RoutingRecoverError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A record cannot be read.
    #[error("the declaration of {0:?} cannot be read: the store is damaged")]
    Record(String),
    /// Messages on their way to queues cannot be read.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// A queue does not answer.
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
