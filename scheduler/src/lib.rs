//! The Windlass server and its command line.
//!
//! # Modules for applications
//! Only the names that the manual shows are stable.
//!
//! - [`node`]: starts and stops a server inside your own process.
//! - [`config`]: the settings of a server.
//! - [`store`]: the storage engines and group commit.
//! - [`testing`]: a server for the tests of your handlers.
//!
//! # Internal modules
//! Enable the feature `internal-docs` to see the documentation of these modules. The actors and the
//! dispatcher are in [`windlass_broker`], and two more ports in [`windlass_amqp`] and [`windlass_faktory`].
//!
//! - [`native`], `http`: the ports of the native protocol and of HTTP.
//! - [`proxy`]: forwards the connections of a standby to the owner.
//! - [`cli`]: the list of commands, and those that need the engine, a store or the settings.
//! - [`fault`]: injects failures for tests.
//! - [`panic_guard`]: exits the process when an essential part panics.

#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod cli;
pub mod config;
mod http;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod native;
pub mod node;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod proxy;
pub mod testing;

#[doc(inline)]
pub use windlass_store as store;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub use windlass_store::support::{fault, panic_guard, rng};
use windlass_support::{mutex, system, telemetry, text_file};
