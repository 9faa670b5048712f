//! A topic's ARN is `arn:aws:sns:REGION:NAMESPACE:NAME`. That of a subscription adds `:QUEUE`.

use millrace_types::{Address, NAME_BYTES_MAX, NAMESPACE_BYTES_MAX};

use super::invalid;
use crate::call::Call;
use crate::fault::Fault;
use crate::names::{FIFO, QueueName, decode, encode, is_account_id};

#[derive(Clone, Debug)]
pub(super) struct TopicArn {
    /// As the client has written it, so that it reads back unchanged.
    pub(super) text: String,
    pub(super) address: Address,
}

impl TopicArn {
    /// A topic of the client's namespace.
    pub(super) fn named(call: &Call, name: &str) -> Self {
        let (region, namespace) = (&call.region, call.namespace.clone());
        let account = match call.wants_account_id && !is_account_id(&namespace) {
            true => "000000000000",
            false => namespace.as_str(),
        };
        Self {
            text: format!("arn:aws:sns:{region}:{account}:{}", encode(name)),
            address: Address::Topic {
                namespace,
                name: name.to_owned(),
            },
        }
    }

    pub(super) fn parse(call: &Call, text: &str) -> Result<Self, Fault> {
        let wrong = || invalid("TopicArn Reason: Want arn:aws:sns:REGION:NAMESPACE:NAME");
        let parts: Vec<&str> = text.splitn(7, ':').collect();
        let ["arn", _, "sns", _, account, name] = parts[..] else {
            return Err(wrong());
        };
        let QueueName { namespace, name } = QueueName::new(account, &decode(name), &call.namespace);
        if namespace.len() > NAMESPACE_BYTES_MAX || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(wrong());
        }
        Ok(Self {
            text: text.to_owned(),
            address: Address::Topic { namespace, name },
        })
    }

    /// Parses the ARN of a subscription into topic and queue.
    pub(super) fn of_subscription(call: &Call, text: &str) -> Result<(Self, Address), Fault> {
        let wrong = || invalid("SubscriptionArn Reason: Want TOPIC_ARN:QUEUE");
        let (topic, queue) = text.rsplit_once(':').ok_or_else(wrong)?;
        let topic = Self::parse(call, topic).map_err(|_| wrong())?;
        let (namespace, name) = (topic.address.namespace().to_owned(), decode(queue));
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(wrong());
        }
        Ok((topic, Address::Queue { namespace, name }))
    }

    pub(super) fn subscription(&self, queue: &Address) -> String {
        format!("{}:{}", self.text, encode(queue.name()))
    }

    pub(super) fn account(&self) -> &str {
        self.text.split(':').nth(4).unwrap_or_default()
    }

    pub(super) fn is_fifo(&self) -> bool {
        self.address.name().ends_with(FIFO)
    }
}
