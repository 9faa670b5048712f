//! The SQS front: services that use an SDK for Amazon SQS connect to Millrace by changing their
//! endpoint. Decodes requests, calls the cluster API and encodes the answers.
//!
//! It supports both protocols of SQS: JSON, which SDKs have used since November 2023, and the older
//! Query protocol. The port also serves SNS, and one action of the Security Token Service, which
//! lets pods log in. A request for a missing feature gets an error that names the feature.

mod actions;
mod attribute;
mod body;
mod call;
mod client;
mod coder;
mod digest;
mod fault;
mod login;
mod message;
mod names;
mod number;
mod request;
mod server;
mod signature;
mod sns;
mod text;

pub use message::edited_origin;
pub use server::MOUNT;
