//! Locking without poison.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Takes a lock, poisoned or not. For state that changes in single steps, so that a panic of another holder leaves it consistent.
/// The journal is safe too: it refuses all work after its first error.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
