//! Shared subscriptions of MQTT are queues. This module reads what a client subscribes to, and
//! names the queue of a group. The names are stored, so they never change.

use alloc::format;
use alloc::string::{String, ToString};

use millrace_types::{Address, FilterWord, NAME_BYTES_MAX, Refusal, SubjectFilter};
use sha2::{Digest, Sha256};

use crate::refusal;
use crate::rules::QueueRules;

/// Beginning of the name of each group's queue.
pub const GROUP_QUEUE_PREFIX: &str = "share:";
/// `QueueRules::unused_ttl_ms` of a group's queue, and of no other: a hundred years, more than a
/// client may declare. Such a queue ends with `Usage::Unneeded`.
pub const GROUP_UNUSED_MS: u64 = 100 * 365 * 24 * 3_600_000;
/// Upper bound of the groups in a namespace. They do not count against its quota of queues.
pub const NAMESPACE_GROUPS_MAX: usize = 10_000;

/// The exchange that names of queues leave out.
const USUAL_EXCHANGE: &str = "amq.topic";
/// Length of the digest in a name, with the `~` before it.
const DIGEST_BYTES: usize = 33;

/// What the members of a shared subscription consume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedTarget {
    /// `$share/NAME/FILTER`: a queue that the broker makes and removes.
    Group {
        /// Groups with the same filter and different names each get every message.
        name: String,
        /// Chooses the messages of the exchange.
        filter: SubjectFilter,
    },
    /// `$queue/NAME`: a declared queue in the namespace of the exchange.
    Queue(String),
}

impl SharedTarget {
    /// Reads a topic filter of MQTT. `None` if it is that of an ordinary subscription.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Result<Self, Refusal>> {
        let wrong = |why: &str| Err(refusal::invalid(format!("a shared subscription {why}")));
        if let Some(name) = text.strip_prefix("$queue/") {
            let is_name =
                (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
            return Some(match is_name {
                true => Ok(Self::Queue(name.into())),
                false => wrong("needs the name of a queue after $queue/"),
            });
        }
        let rest = text.strip_prefix("$share/")?;
        let (name, filter) = rest.split_once('/').unwrap_or((rest, ""));
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(['+', '#']) {
            let why = format!("needs a name of 1 to {NAME_BYTES_MAX} bytes without wildcards");
            return Some(wrong(&why));
        }
        let name = name.into();
        Some(match SubjectFilter::from_mqtt(filter) {
            Ok(filter) => Ok(Self::Group { name, filter }),
            Err(error) => wrong(&format!("has a filter that {error}")),
        })
    }

    /// The address of the queue. That of a group is `share:NAME:PATTERN`, with `@EXCHANGE` behind
    /// it unless that is `amq.topic`. Where this would be ambiguous or no valid name, it ends with
    /// a digest, so that no two groups have the same queue.
    #[must_use]
    pub fn queue(&self, exchange: &Address) -> Address {
        let name = match self {
            Self::Group { name, filter } => group_queue(name, filter, exchange.name()),
            Self::Queue(name) => name.clone(),
        };
        let namespace = exchange.namespace().to_string();
        Address::Queue { namespace, name }
    }
}

impl QueueRules {
    /// True for the queue of a group.
    #[must_use]
    pub fn is_of_group(&self) -> bool {
        self.unused_ttl_ms == Some(GROUP_UNUSED_MS)
    }
}

fn group_queue(name: &str, filter: &SubjectFilter, exchange: &str) -> String {
    let mut text = format!("{GROUP_QUEUE_PREFIX}{name}:{filter}");
    let looks_wild =
        |word: &FilterWord| matches!(word, FilterWord::Text(it) if it == "*" || it == "#");
    let is_ambiguous =
        name.contains(':') || text.contains('@') || filter.words().iter().any(looks_wild);
    if exchange != USUAL_EXCHANGE {
        text = format!("{text}@{exchange}");
    }
    let is_valid = text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control);
    if is_valid && !is_ambiguous && !text.contains('~') {
        return text;
    }
    let whole = postcard::to_vec(&(exchange, name, filter)).expect("a vector grows");
    let digest = Sha256::digest(whole).into_iter().take(16);
    let digest = digest.fold(0_u128, |all, byte| (all << 8) | u128::from(byte));
    let text = text.replace(char::is_control, "?");
    let end = text.floor_char_boundary(NAME_BYTES_MAX - DIGEST_BYTES);
    format!("{}~{digest:032x}", &text[..end])
}
