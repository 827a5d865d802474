//! The argument of the builders' method `defaults`, which nothing reads.

/// Accepted by the method `defaults` of the builders, and without effect.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub enum Defaults {
    V2027,
    V2028,
}
