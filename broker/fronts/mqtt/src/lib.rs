//! The MQTT front: versions 3.1, 3.1.1 and 5, over TCP, TLS and WebSocket on one port.

pub mod codec;
pub mod packet;
pub mod websocket;
