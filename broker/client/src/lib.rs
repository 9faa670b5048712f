//! The Rust client of Millrace: publisher, consumer, reader, admin, control.
//!
//! ```no_run
//! # async fn example() -> Result<(), millrace_client::Error> {
//! use millrace_client::{Client, ConsumerOptions, Message, PublisherOptions};
//!
//! let client = Client::connect("http://127.0.0.1:7070")?;
//! let publisher = client.publisher("queue/default/orders", PublisherOptions::default());
//! let message = Message { payload: "hello".into(), ..Message::default() };
//! let acknowledged = publisher.publish(message).await?;
//! println!("on disk at offset {:?}", acknowledged.offset);
//!
//! let mut consumer = client.consumer("queue/default/orders", ConsumerOptions::default());
//! while let Some(delivery) = consumer.next().await {
//!     let delivery = delivery?;
//!     delivery.accept().await?;
//! }
//! # Ok(()) }
//! ```
//!
//! Connections are opened when they are needed, and again after they were lost. Every buffer has a
//! limit: messages of a publisher without an acknowledgement, leases of a consumer, and messages
//! that a reader has not taken yet. No answer of a server can cause a panic.

mod admin;
mod backoff;
mod client;
mod client_sessions;
mod commit;
mod connections;
mod consumer;
mod control;
mod error;
mod feature_level;
mod groups;
mod health;
mod identity;
mod listeners;
mod live;
mod manage;
mod message;
mod monitor;
mod name_lookup;
mod outboxes;
mod policies;
mod proxy;
mod publisher;
mod queue;
mod reader;
mod redrive;
mod requests;
mod routing;
mod search;
mod stream;
mod task;
mod token;
mod transactions;

pub use admin::Admin;
pub use client::{Client, ClientOptions};
pub use commit::{Commit, Committed};
pub use consumer::{
    BatchOptions, Consumer, ConsumerOptions, Delivery, Failure, Settling, WorkOptions, Worker,
};
pub use control::Control;
pub use error::{Applied, Error};
pub use health::Health;
pub use identity::ClientIdentity;
pub use live::{Watch, WatchEvent};
pub use message::{header, text_header, timestamp};
#[doc(hidden)]
pub use name_lookup::use_builtin_name_lookup;
/// The gRPC status code of an [`Error`].
pub use tonic::Code;

/// What is stopped in a queue.
pub use millrace_proto::v1::Paused;
/// Messages as they are published and delivered, in their wire format.
pub use millrace_proto::v1::{Death, Header, HeaderList, Message, Origin, death, header::Value};
pub use publisher::{Ack, Durability, Pending, Publisher, PublisherOptions};
pub use queue::{Peeked, ReceiveOptions, Received, Settle, Settlement};
pub use reader::{
    BatchEvent, EncodedMessage, Event, GroupOptions, HandlerError, PartitionStart, Position,
    ReadAnswer, ReadOptions, Reader, StoredMessage, SubscribeOptions, Subscription,
};
