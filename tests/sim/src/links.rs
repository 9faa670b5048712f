//! The clients of two linked clusters, the line between them, and what they hold. Promises that
//! are checked:
//!
//! - A job that has reached the receiver is in one of its queues at every later moment.
//! - After a planned promotion both sides are equal, and every acknowledged job is there.
//! - After a forced one, no offset stands for two messages.
//! - Delayed commands of the link change nothing, also after the promotion.
//! - The way back makes both sides equal again.
//! - A queue that the source deletes, or declares again, is the same at the receiver.
//! - A restored source is not followed.

mod brief;
mod clients;
mod holdings;
mod line;

pub(crate) use clients::{CLIENT_KINDS, GROUP, JobLedger, LinkClient};
pub(crate) use line::Line;
