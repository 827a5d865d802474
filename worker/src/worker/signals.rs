//! Handles the signals that stop a worker, and restores their default action after the last worker has
//! exited.
//!
//! Once tokio has installed a handler for a signal, it never removes it. Without this module, SIGTERM and
//! SIGINT would therefore no longer terminate the process after its workers have exited.

use crate::error::Error;

#[cfg(unix)]
use std::time::Duration;

#[cfg(unix)]
pub(super) use unix::Signals;

/// Signals within this interval count as one, because tools that forward a signal can cause it to arrive
/// twice.
#[cfg(unix)]
const DEBOUNCE: Duration = Duration::from_millis(500);

/// Waits until the process receives SIGTERM or SIGINT (Ctrl-C). Use it as the shutdown signal of a web server
/// that runs alongside a [started](crate::Worker::start) worker.
pub async fn stop_signal() {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        if let (Ok(mut terminate), Ok(mut interrupt)) =
            (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
        {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            return;
        }
    }
    // If the handler cannot be installed, wait forever instead of triggering a shutdown.
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(unix)]
mod unix {
    use std::io;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use crate::mutex::Mutex;

    use std::time::Instant;

    use signal_hook::SigId;
    use signal_hook::consts::{SIGINT, SIGTERM};
    use tokio::signal::unix::{Signal, SignalKind, signal};

    use super::{DEBOUNCE, Error};

    /// Receives the stop signals for one running worker.
    pub(in crate::worker) struct Signals {
        terminate: Signal,
        interrupt: Signal,
        last_signal: Option<Instant>,
        _guard: SignalGuard,
    }

    impl Signals {
        pub(in crate::worker) fn listen() -> Result<Signals, Error> {
            let listen = || {
                // Create the guard before installing tokio's handlers, because it checks which signals
                // already have a handler.
                let guard = SignalGuard::begin()?;
                let (terminate, interrupt) =
                    (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
                Ok(Signals { terminate, interrupt, last_signal: None, _guard: guard })
            };
            listen().map_err(|e: io::Error| Error::Setup(format!("cannot install the signal handlers: {e}")))
        }

        /// Waits for the next signal and returns its name.
        pub(in crate::worker) async fn next(&mut self) -> &'static str {
            loop {
                let name = tokio::select! {
                    _ = self.terminate.recv() => "SIGTERM",
                    _ = self.interrupt.recv() => "SIGINT",
                };
                if self.last_signal.is_none_or(|last_signal| last_signal.elapsed() > DEBOUNCE) {
                    self.last_signal = Some(Instant::now());
                    LISTENING.lock().has_received = true;
                    return name;
                }
            }
        }
    }

    /// The signal state that all workers share, because signal handlers are global to the process.
    static LISTENING: Mutex<Listening> = Mutex::new(Listening {
        workers: 0,
        has_received: false,
        terminates: None,
        arming_actions: Vec::new(),
    });

    struct Listening {
        workers: usize,
        /// Whether a signal has arrived while any of the currently running workers was listening.
        has_received: bool,
        /// While this flag is set, signals terminate the process. `None` until the first worker starts.
        terminates: Option<Arc<AtomicBool>>,
        /// The ids of the registered signal actions. Each action sets `terminates` when a signal arrives, so
        /// that the signal after that one terminates the process.
        arming_actions: Vec<SigId>,
    }

    /// A guard that keeps signals from terminating the process while a worker runs.
    struct SignalGuard;

    impl SignalGuard {
        fn begin() -> io::Result<SignalGuard> {
            let mut listening = LISTENING.lock();
            let terminates = match &listening.terminates {
                Some(terminates) => Arc::clone(terminates),
                None => {
                    let terminates = Arc::new(AtomicBool::new(false));
                    for signal in [SIGTERM, SIGINT].into_iter().filter(|signal| !is_taken(*signal)) {
                        signal_hook::flag::register_conditional_default(signal, Arc::clone(&terminates))?;
                    }
                    listening.terminates = Some(Arc::clone(&terminates));
                    terminates
                }
            };
            for id in listening.arming_actions.drain(..) {
                signal_hook::low_level::unregister(id);
            }
            terminates.store(false, Ordering::SeqCst);
            listening.has_received &= listening.workers > 0;
            listening.workers += 1;
            Ok(SignalGuard)
        }
    }

    impl Drop for SignalGuard {
        fn drop(&mut self) {
            let mut listening = LISTENING.lock();
            listening.workers -= 1;
            let Some(terminates) = listening.terminates.clone().filter(|_| listening.workers == 0) else {
                return;
            };
            if listening.has_received {
                return terminates.store(true, Ordering::SeqCst);
            }
            // The last worker exited without receiving a signal, for example because the server rejected it.
            // The rest of the process may need the first signal for its own graceful shutdown, so only the
            // second signal terminates the process.
            let arm = |signal| signal_hook::flag::register(signal, Arc::clone(&terminates));
            listening.arming_actions =
                [SIGTERM, SIGINT].into_iter().filter_map(|signal| arm(signal).ok()).collect();
        }
    }

    /// Whether the process already handles or ignores `signal`. Always false on systems other than Linux.
    fn is_taken(signal: i32) -> bool {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let masks = status.lines().filter_map(|line| {
            let mask = line.strip_prefix("SigCgt:").or_else(|| line.strip_prefix("SigIgn:"))?;
            u64::from_str_radix(mask.trim(), 16).ok()
        });
        masks.into_iter().any(|mask| mask >> (signal - 1) & 1 == 1)
    }
}

/// Receives Ctrl-C for one running worker.
#[cfg(not(unix))]
pub(super) struct Signals;

#[cfg(not(unix))]
impl Signals {
    pub(super) fn listen() -> Result<Signals, Error> {
        Ok(Signals)
    }

    pub(super) async fn next(&mut self) -> &'static str {
        stop_signal().await;
        "Ctrl-C"
    }
}
