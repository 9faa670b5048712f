//! Delivers and settles messages: consumers, subscriptions, groups and client sessions.

pub(crate) mod client_sessions;
pub(crate) mod clients;
pub(crate) mod commit;
pub(crate) mod consumer;
pub(crate) mod groups;
pub(crate) mod queue_consumer;
pub(crate) mod read;
pub(crate) mod receive;
pub(crate) mod settle;
pub(crate) mod shared_consumer;
pub(crate) mod subscription;
pub(crate) mod transactions;

use crate::forward::layer::layer;
use crate::publish::PublishLayer;

layer! {
    /// The layer of the cluster that delivers messages.
    ConsumeLayer(ConsumeParts) on PublishLayer {}
}
