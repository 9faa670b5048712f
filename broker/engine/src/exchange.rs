//! Exchanges: topics that keep no messages, and pass each one on to the destinations of the
//! bindings that match it. Matching is the same as in RabbitMQ.
//!
//! This module has the values and the index. The catalogue owns the bindings, and follows them from
//! one exchange to the next.

mod binding;
mod index;
mod selector;
mod shared_set;
mod subject_rule;

use alloc::vec::Vec;

use millrace_types::{Address, EXCHANGES_LEVEL, LIVE_LEVEL, MESSAGE_BYTES_MAX};
use serde::{Deserialize, Serialize};

use crate::catalogue::{DeclaredBinding, DeletionPolicy};
use crate::codec::fields::numbered;

pub use binding::{ExchangeBinding, WEIGHT_MAX};
pub use index::{BindingIndex, Envelope, Keyed};
pub use selector::{Condition, Expected, HeaderValue, Matching, Selector};
pub(crate) use shared_set::SharedSet;
pub use subject_rule::SubjectRule;

/// How an exchange compares the key of a binding with the keys of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExchangeType {
    /// The key is a pattern: `*` stands for one word, `#` for any number of words.
    Topic,
    /// The keys have to be equal.
    Direct,
    /// The key is not compared.
    Fanout,
    /// The key is not compared, and the arguments of AMQP bindings are conditions on headers.
    Headers,
    /// The key is a weight. All messages with the same key go to the same single destination.
    ConsistentHash,
}

/// How a message passes delayed exchanges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// It asks for no delay.
    Direct,
    /// It waits in each delayed exchange that it reaches, which is then one of its targets.
    Delayed,
    /// It has waited in the first exchange, which routes it even as an orphan.
    Due,
}

/// Declared settings of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredExchange {
    /// How bindings match.
    pub kind: ExchangeType,
    /// The exchange or stored topic that gets the messages which no binding matches.
    pub alternate: Option<Address>,
    /// True if only other exchanges and dead letters may send messages here.
    pub is_internal: bool,
    /// True if a client's exchange is deleted with the last of its bindings.
    pub auto_delete: bool,
    /// True if the header `x-delay` makes a message wait here before it is routed.
    pub is_delayed: bool,
    /// Upper bound of one encoded message.
    pub message_bytes_max: u32,
    /// What happens to the exchange and its bindings when the resource is removed.
    pub deletion: DeletionPolicy,
    /// The exchanges that pass messages on to this one. The bindings have no start.
    #[serde(skip)]
    pub bindings: Vec<DeclaredBinding>,
    /// If there are any, callers may use only the subjects that these grant.
    #[serde(skip)]
    pub subjects: Vec<SubjectRule>,
}

numbered! { struct DeclaredExchange {
    161: bindings since EXCHANGES_LEVEL,
    240: subjects since LIVE_LEVEL,
} }

impl DeclaredExchange {
    /// An exchange without options.
    #[must_use]
    pub const fn plain(kind: ExchangeType) -> Self {
        Self {
            kind,
            alternate: None,
            is_internal: false,
            auto_delete: false,
            is_delayed: false,
            message_bytes_max: MESSAGE_BYTES_MAX,
            deletion: DeletionPolicy::Delete,
            bindings: Vec::new(),
            subjects: Vec::new(),
        }
    }

    /// The exchange that every namespace has under this address without a declaration.
    #[must_use]
    pub fn builtin(address: &Address) -> Option<&'static Self> {
        static DIRECT: DeclaredExchange = DeclaredExchange::plain(ExchangeType::Direct);
        static FANOUT: DeclaredExchange = DeclaredExchange::plain(ExchangeType::Fanout);
        static TOPIC: DeclaredExchange = DeclaredExchange::plain(ExchangeType::Topic);
        static HEADERS: DeclaredExchange = DeclaredExchange::plain(ExchangeType::Headers);
        match address.name() {
            _ if address.is_queue() => None,
            "amq.direct" => Some(&DIRECT),
            "amq.fanout" => Some(&FANOUT),
            "amq.topic" => Some(&TOPIC),
            "amq.headers" | "amq.match" => Some(&HEADERS),
            _ => None,
        }
    }
}
