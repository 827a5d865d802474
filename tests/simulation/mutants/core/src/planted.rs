//! Enables and disables injected bugs. At most one bug is enabled per thread.

use std::cell::Cell;

use crate::plants;

/// An error message for each bug that could not be injected because the core has changed.
pub const STALE: &[&str] = include!(concat!(env!("OUT_DIR"), "/src/stale.rs"));

/// The value of `ON` when no bug is enabled.
const NONE: usize = usize::MAX;

thread_local! {
    static ON: Cell<usize> = const { Cell::new(NONE) };
    static REACHED: Cell<u64> = const { Cell::new(0) };
}

/// Returns whether the bug with this number is enabled. The injected code calls this function.
#[inline]
pub(crate) fn on(number: usize) -> bool {
    let on = ON.get() == number;
    if on {
        REACHED.set(REACHED.get() + 1);
    }
    on
}

/// Returns how often this thread has executed the injection point of the most recently enabled bug.
pub fn reached() -> u64 {
    REACHED.get()
}

/// Runs `body` with one bug enabled on this thread. The bug is disabled afterwards, even if `body` panics.
///
/// # Panics
/// Panics if no injected bug has that name.
pub fn with<R>(name: &str, body: impl FnOnce() -> R) -> R {
    struct Off;
    impl Drop for Off {
        fn drop(&mut self) {
            ON.set(NONE);
        }
    }
    let number = plants::all().iter().position(|plant| plant.name == name);
    ON.set(number.unwrap_or_else(|| panic!("there is no injected bug named {name}")));
    REACHED.set(0);
    let _off = Off;
    body()
}

thread_local! {
    /// The writes that an injected bug has moved to a later commit.
    pub(crate) static DELAYED: std::cell::RefCell<Vec<crate::store::Write>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// Moves the last write of a batch to [`DELAYED`].
pub(crate) fn delay_last(writes: &mut Vec<crate::store::Write>) {
    DELAYED.with_borrow_mut(|delayed| delayed.extend(writes.pop()));
}
