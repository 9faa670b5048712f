//! Publishing to subscribers and watching, with rights, content checks and quotas. The node moves
//! the messages; this module decides what may go, and adds the copies for bound queues.

pub(crate) mod batches;
mod publisher;
mod watch;

use millrace_node::LiveMessage;
use millrace_proto::v1;
use millrace_types::{Address, AddressError, LIVE_LEVEL, Qos, Refusal, Wall};

use crate::auth::quotas::Payment;
use crate::base::amount::Amount;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::publish::PublishLayer;
use crate::publish::prepare::{Entrance, PublishRights, Router};

pub use publisher::LivePublisher;
pub use watch::SubjectWatch;

/// The exchange of subscribers whose listener names none.
const DEFAULT_EXCHANGE: &str = "amq.topic";
/// A will up to this size counts against a quota, but is never refused: clients have to be able to
/// connect, since their acknowledgements free room.
const SMALL_WILL_BYTES: u64 = 4 << 10;
/// The name of the feature in refusals below its level.
const FEATURE: &str = "subscribing to an exchange";

/// How a message is published to subscribers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveOptions {
    /// From QoS 1 on, the confirm waits for other nodes, and inboxes keep the message.
    pub qos: Qos,
    /// True if the message becomes the last value of its subject.
    pub retain: bool,
    /// Client id of the publisher.
    pub sender: Option<String>,
}

impl LiveOptions {
    /// Encodes a checked message for subscribers.
    pub(super) fn encode(self, message: &v1::Message, now: Wall) -> Result<LiveMessage, Refusal> {
        if self.retain && LiveMessage::is_delayed(message, now) {
            let text = "is in the future, but a retained message holds from its publish on";
            return Err(invalid("message.deliver_at", text));
        }
        Ok(LiveMessage::new(
            message,
            self.qos,
            self.retain,
            self.sender,
            now,
        ))
    }
}

impl PublishLayer {
    /// The exchange for the subscribers of a namespace: the one with this name, else `amq.topic`,
    /// which needs no declaration. Needs no right; each publish and subscription is checked.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`; `NO_SUCH_TOPIC`; `WRONG_KIND` unless it is an
    /// exchange of the type `Topic`; `INVALID_ARGUMENT`, also below feature level 4.
    #[crate::boxed]
    pub async fn live_exchange<'a>(
        &self,
        caller: &Caller,
        namespace: &str,
        name: Option<&'a str>,
    ) -> Result<Address, Refusal> {
        self.admit_known(caller).await?;
        let exchange = Address::Topic {
            namespace: namespace.into(),
            name: name.unwrap_or(DEFAULT_EXCHANGE).into(),
        };
        let parsed: Result<Address, AddressError> = exchange.to_string().parse();
        parsed.map_err(|error| invalid("exchange", error.to_string()))?;
        self.find_live_exchange(caller, &exchange).await?;
        Ok(exchange)
    }

    /// The clock by which messages for subscribers expire.
    #[must_use]
    pub fn live_time(&self) -> Wall {
        self.broker().live_time()
    }

    /// Checks a message that is published later, such as a will. A large one needs room in the
    /// quotas of its namespace.
    ///
    /// # Errors
    /// As [`LivePublisher::send`].
    #[crate::boxed]
    pub async fn prepare_live(
        &self,
        caller: &Caller,
        exchange: &Address,
        mut message: v1::Message,
        options: LiveOptions,
    ) -> Result<LiveMessage, Refusal> {
        let rights = PublishRights::new(caller.clone().undecided(), 1);
        let entrance = &mut Entrance::Live(&rights);
        self.authorize_publish(entrance, exchange).await?;
        self.find_live_exchange(caller, exchange).await?;
        let view = self.broker().catalogue().borrow().clone();
        let scope = self
            .subject_scope(entrance.caller(), &view, exchange)
            .await?;
        let router = Router::open(&view, exchange, Some(&scope))?;
        router.admit_message("message", &mut message, &[], None)?;
        let live = options.encode(&message, self.live_time())?;
        let (messages, bytes) = (1, live.size() as u64);
        if self.has_quotas() && bytes > SMALL_WILL_BYTES {
            let amount = Amount { messages, bytes };
            self.charge(caller, exchange, amount, Payment::AtOnce)
                .await?;
        }
        Ok(live)
    }

    pub(crate) async fn find_live_exchange(
        &self,
        caller: &Caller,
        exchange: &Address,
    ) -> Result<(), Refusal> {
        self.require_level(LIVE_LEVEL, FEATURE).await?;
        let find = || self.broker().find_watchable(exchange);
        self.awaiting_catalogue(caller, find).await
    }
}
