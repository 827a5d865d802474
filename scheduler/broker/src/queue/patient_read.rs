//! Repeats a read that fails for a passing reason, because a queue whose load fails would stop until the
//! server restarts. PostgreSQL can be away at any time. The embedded store cannot read between a write that
//! has failed on a full disk and its reopening.

use std::time::Duration;

use windlass_core::store::ReadError;

const PAUSE: Duration = Duration::from_millis(250);
/// How often a read is still repeated after the disk was last low. The store reopens within a second.
const TRIES_AFTER_SHORTAGE: u32 = 20;

pub(super) async fn read_with_retries<T, F>(
    may_recover: impl Fn() -> bool,
    read: impl Fn() -> F,
) -> Result<T, ReadError>
where
    F: Future<Output = Result<T, ReadError>>,
{
    let mut tries_left = 0;
    loop {
        match read().await {
            Err(ReadError::Failed(error)) if may_recover() => {
                if tries_left == 0 {
                    tracing::warn!(error, "a queue cannot read its jobs from the store; retrying");
                }
                tries_left = TRIES_AFTER_SHORTAGE;
            }
            Err(ReadError::Failed(_)) if tries_left > 0 => tries_left -= 1,
            outcome => return outcome,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn read_is_repeated_only_during_and_shortly_after_a_shortage() {
        for (low_reads, failures, succeeds) in [(0, 1, false), (100, 110, true), (100, 200, false)] {
            let reads = Cell::new(0);
            let read = async || {
                reads.set(reads.get() + 1);
                if reads.get() > failures { Ok(()) } else { Err(ReadError::Failed(String::new())) }
            };
            assert_eq!(read_with_retries(|| reads.get() <= low_reads, read).await.is_ok(), succeeds);
        }
    }
}
