//! The AMQP front: AMQP 0-9-1 as RabbitMQ speaks it, with queues of this cluster.

mod server;

pub use server::MOUNT;
