//! Runs a call on the node that has to execute it: finds the leader, forwards and retries.

pub(crate) mod layer;
pub(crate) mod leader;
pub(crate) mod operation;
pub(crate) mod pool;
pub(crate) mod remote;
pub(crate) mod shared_stream;

use crate::base::BaseLayer;
use crate::forward::layer::layer;

layer! {
    /// The layer of the cluster that reaches leaders and other nodes.
    ForwardLayer(ForwardParts) on BaseLayer {
        catalogue_turns: leader::CatalogueTurns,
    } given {
        pub(crate) pool: pool::Pool,
    }
}
