//! Signals whose value has a declared type.

use std::marker::PhantomData;

/// The name of a signal or series, with the type of its value. The compiler then checks that the sender and
/// the job agree on both.
///
/// ```
/// use std::time::Duration;
/// use windlass_worker::{Error, JobCtx, JobHandle, Signal};
///
/// const PAID: Signal<u64> = Signal::new("paid");
///
/// async fn order(job: JobCtx) -> Result<Option<u64>, Error> {
///     job.wait_for(PAID, Duration::from_secs(3600)).await
/// }
///
/// async fn webhook(order: JobHandle<'_>, cents: u64) -> Result<bool, Error> {
///     Ok(order.signal(PAID, &cents).await?.duplicate)
/// }
/// ```
///
/// ```compile_fail
/// const PAID: windlass_worker::Signal<u64> = windlass_worker::Signal::new("paid");
///
/// async fn webhook(order: windlass_worker::JobHandle<'_>) {
///     order.signal(PAID, &"12.50").await;
/// }
/// ```
#[derive(Debug)]
pub struct Signal<T: ?Sized>(&'static str, PhantomData<fn(&T)>);

impl<T: ?Sized> Signal<T> {
    /// Declares a signal.
    pub const fn new(name: &'static str) -> Signal<T> {
        Signal(name, PhantomData)
    }

    /// Returns the signal's name.
    pub const fn name(self) -> &'static str {
        self.0
    }
}

impl<T: ?Sized> Clone for Signal<T> {
    fn clone(&self) -> Signal<T> {
        *self
    }
}

impl<T: ?Sized> Copy for Signal<T> {}

/// Names a signal whose value is a `T`. It is a [`Signal<T>`], or a text, which fits every type.
#[diagnostic::on_unimplemented(message = "`{Self}` does not name a signal whose value is `{T}`")]
pub trait SignalName<T: ?Sized> {
    /// Returns the name.
    fn as_name(&self) -> &str;
}

impl<T: ?Sized> SignalName<T> for Signal<T> {
    fn as_name(&self) -> &str {
        self.0
    }
}

impl<T: ?Sized, S: AsRef<str> + ?Sized> SignalName<T> for &S {
    fn as_name(&self) -> &str {
        (**self).as_ref()
    }
}
