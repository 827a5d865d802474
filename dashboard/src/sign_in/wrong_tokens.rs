//! Slows down the guessing of tokens.

use std::time::Duration;

use tokio::sync::Semaphore;
use windlass_protocol::requests::{ApiError, ErrorCode};

use crate::problem::Problem;

/// Delay of the response to a wrong token.
const WRONG_WAIT: Duration = Duration::from_millis(500);
/// The maximum number of responses to wrong tokens that are delayed at the same time. With the delay, this
/// limits guesses to 32 per second, regardless of the number of connections.
const WRONG_MAX: usize = 16;

/// The responses to wrong tokens that a node is delaying.
pub(crate) struct WrongTokens(Semaphore);

impl Default for WrongTokens {
    fn default() -> WrongTokens {
        WrongTokens(Semaphore::new(WRONG_MAX))
    }
}

impl WrongTokens {
    /// Delays the response to a wrong token; valid ones are not delayed.
    ///
    /// # Errors
    /// `Busy` when too many responses are being delayed.
    pub(super) async fn slow_down(&self) -> Result<(), Problem> {
        let Ok(_turn) = self.0.try_acquire() else {
            return Err(ApiError::new(
                ErrorCode::Busy,
                "too many sign-in attempts with invalid tokens; try again later",
            )
            .into());
        };
        tokio::time::sleep(WRONG_WAIT).await;
        Ok(())
    }
}
