//! Converts sled's panics into errors. An operator with a damaged file should see one error that names the
//! file, not a library's panic messages on stderr.
//!
//! A process has only one panic hook. The hook installed here handles sled's panics and passes all others to
//! the previous hook.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Once;

thread_local! {
    /// Nesting depth of [`run`] on this thread.
    static INSIDE: Cell<u32> = const { Cell::new(0) };
    /// The message and location of the last caught panic.
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work`, which calls into sled. If it panics, returns the panic message as an error.
pub(super) fn run<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| handle_panic(info, &before)));
    });
    INSIDE.with(|inside| inside.set(inside.get() + 1));
    let outcome = catch_unwind(AssertUnwindSafe(work));
    INSIDE.with(|inside| inside.set(inside.get() - 1));
    outcome.map_err(|_| LAST_PANIC.take().unwrap_or_else(|| "no message".to_owned()))
}

fn handle_panic(info: &PanicHookInfo<'_>, before: &dyn Fn(&PanicHookInfo<'_>)) {
    let message = || {
        let payload = info.payload();
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
        let place = info.location().map_or_else(String::new, |at| {
            let file = at.file().rsplit('/').next().unwrap_or_default();
            format!(" ({file}:{})", at.line())
        });
        format!("{}{place}", text.trim_end())
    };
    if INSIDE.with(Cell::get) > 0 {
        LAST_PANIC.set(Some(message()));
    } else if std::thread::current().name().is_some_and(|name| name.starts_with("sled-")) {
        // A panic on one of sled's own threads is only logged. That is safe, because callers that wait for
        // the thread get an error and all reads are verified by checksum.
        tracing::warn!(text = message(), "a thread of sled has panicked");
    } else {
        before(info);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sled_panic_is_converted_into_an_error_with_the_panic_message() {
        assert_eq!(run(|| 7), Ok(7));
        let message = run(|| panic!("cannot find pid {}", 7)).expect_err("it panicked");
        assert!(message.starts_with("cannot find pid 7 (catch_panic.rs:"), "{message}");
        let nested = run(|| run(|| panic!("inner")).expect_err("it panicked"));
        assert!(nested.expect("caught inside").starts_with("inner"));
        assert_eq!(INSIDE.with(Cell::get), 0);
    }
}
