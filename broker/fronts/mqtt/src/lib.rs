//! The MQTT front: versions 3.1, 3.1.1 and 5, over TCP, TLS and WebSocket on one port.

pub mod codec;
mod connection;
mod fault;
mod filter;
mod message;
pub mod packet;
mod reserved;
mod server;
pub mod websocket;

pub use message::edited_origin;
pub use server::MOUNT;
