//! Stops a node or namespace when one of its essential components panics.
//!
//! By default, a panic stops only one actor or thread and goes unnoticed, so a queue would hang or schedules
//! would stop firing. It is better to stop, because that is reported, and a new start loses no confirmed
//! job.

use tokio_util::sync::CancellationToken;

/// Creates guards and waits for the first panic in a guarded component. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PanicGuards {
    panicked: CancellationToken,
}

/// A guard held by one component. If it is dropped during a panic, its node or namespace stops.
#[derive(Debug)]
pub struct PanicGuard {
    panicked: CancellationToken,
    component: String,
}

impl PanicGuards {
    /// Returns a guard for the component with the given name.
    #[must_use]
    pub fn hold(&self, component: impl Into<String>) -> PanicGuard {
        PanicGuard { panicked: self.panicked.clone(), component: component.into() }
    }

    /// Resolves when a guarded component has panicked.
    pub async fn panicked(&self) {
        self.panicked.cancelled().await;
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                part = self.component,
                "a component of the node has panicked; the node is shutting down"
            );
            self.panicked.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_guard_stops_the_node_only_if_it_is_dropped_during_a_panic() {
        let guards = PanicGuards::default();
        drop(guards.hold("one"));
        assert!(!guards.panicked.is_cancelled());
        let guard = guards.hold("another");
        let thread = std::thread::spawn(move || {
            let _guard = guard;
            panic!("on purpose");
        });
        thread.join().expect_err("it panicked");
        assert!(guards.panicked.is_cancelled());
    }
}
