//! The topic aliases of a connection, in both directions. Pure.

use crate::codec::TopicAlias;
use crate::fault::Fault;
use crate::packet::{Publish, ReasonCode};

/// Upper bound for aliases in each direction.
pub(super) const ALIASES_MAX: u16 = 16;

/// The aliases that the client has set. An empty topic marks one that it has not.
#[derive(Debug, Default)]
pub(super) struct InboundAliases(Vec<Box<str>>);

/// The first topics of a connection get the aliases, and keep them.
#[derive(Debug)]
pub(super) struct OutboundAliases {
    topics: Vec<Box<str>>,
    count_max: u16,
}

impl InboundAliases {
    /// Records the alias of a publish, or fills in its topic.
    pub(super) fn resolve(&mut self, publish: &mut Publish, bytes_max: usize) -> Result<(), Fault> {
        let Some(alias) = publish.topic_alias else {
            return Ok(());
        };
        if !(1..=ALIASES_MAX).contains(&alias) {
            let text = format!("the topic alias is {alias}; want 1 to {ALIASES_MAX}");
            return Err(Fault::new(ReasonCode::TopicAliasInvalid, text));
        }
        if publish.topic.len() > bytes_max {
            let text = format!("a topic has at most {bytes_max} bytes");
            return Err(Fault::new(ReasonCode::TopicNameInvalid, text));
        }
        let count = self.0.len().max(alias.into());
        self.0.resize(count, Box::default());
        let known = &mut self.0[usize::from(alias - 1)];
        if !publish.topic.is_empty() {
            *known = publish.topic.as_str().into();
        } else if known.is_empty() {
            return Err(Fault::protocol("the topic alias was never set"));
        } else {
            publish.topic = known.to_string();
        }
        Ok(())
    }
}

impl OutboundAliases {
    pub(super) fn new(client_max: u16) -> Self {
        Self {
            topics: Vec::new(),
            count_max: client_max.min(ALIASES_MAX),
        }
    }

    /// The alias to send with a topic. A new one counts after [`OutboundAliases::set`].
    pub(super) fn of(&self, topic: &str) -> Option<TopicAlias> {
        let mut aliases = 1..=self.count_max;
        let mut known = self.topics.iter().zip(&mut aliases);
        match known.find(|(known, _)| ***known == *topic) {
            Some((_, alias)) => Some(TopicAlias::Use(alias)),
            None => aliases.next().map(TopicAlias::Set),
        }
    }

    pub(super) fn set(&mut self, topic: &str) {
        self.topics.push(topic.into());
    }
}
