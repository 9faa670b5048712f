//! The interface between a node and its environment: time, randomness, threads and futures. A
//! broker gets them from the system ([`SystemHost`]), a simulation from a virtual clock and a seed.
//!
//! Everything in a node that depends on more than its inputs goes through this interface, so a
//! deterministic host makes the whole node deterministic. There is one exception: tokio's `watch`
//! wakes its waiters in any order. So a deterministic host must choose by itself in which order it
//! runs futures, not by the order in which they were woken.

mod host;
mod one_thread;
mod system;
mod within;

pub use host::{Host, Join, blocking};
pub use one_thread::runtime;
pub use system::SystemHost;
pub use within::Within;
