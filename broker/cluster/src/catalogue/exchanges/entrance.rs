//! What an exchange checks and changes when a client publishes to it, whatever the way in.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use millrace_engine::exchange::DeclaredExchange;
use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_proto::v1::header::Value;
use millrace_types::{Address, ErrorCode, Refusal};

use crate::base::content::Rules;

/// The header with the delay in milliseconds, at a delayed exchange.
const DELAY_HEADER: &str = "x-delay";

/// An exchange that takes publishes of clients.
pub(crate) struct Entrance<'a> {
    exchange: &'a DeclaredExchange,
    published_to: Cow<'a, str>,
    pub(crate) rules: Rules,
}

impl<'a> Entrance<'a> {
    /// # Errors
    /// `NO_SUCH_TOPIC`, `ORPHANED`, `WRONG_KIND`; `NOT_ALLOWED` for an internal exchange.
    pub(crate) fn open(view: &'a CatalogueView, address: &Address) -> Result<Self, Refusal> {
        Self::open_as(view, address, address.to_string().into())
    }

    /// Like `open`, for a caller that has the address as text already.
    #[inline]
    pub(crate) fn open_as(
        view: &'a CatalogueView,
        address: &Address,
        published_to: Cow<'a, str>,
    ) -> Result<Self, Refusal> {
        let object = view.require(address)?;
        let exchange = view.topology()?.exchange(address);
        let exchange = exchange.ok_or_else(|| not_exchange(address))?;
        let refused = |code, why: &str| {
            let refusal = Refusal::new(code, format!("{address} {why}"));
            Err(refusal.with("address", address.to_string()))
        };
        if object.orphaned {
            let why = match object.is_waiting {
                true => "is frozen: its resource has not been applied since a restore",
                false => "is frozen: its resource was removed",
            };
            return refused(ErrorCode::Orphaned, why);
        }
        if exchange.is_internal {
            let why = "is internal: it takes messages from other exchanges, and none from clients";
            return refused(ErrorCode::NotAllowed, why);
        }
        Ok(Self {
            exchange,
            published_to,
            rules: Rules {
                message_bytes_max: exchange.message_bytes_max,
                feature_level: view.roster().feature_level(),
            },
        })
    }

    /// True if the exchange passes on the messages that no binding matches.
    pub(crate) const fn has_alternate(&self) -> bool {
        self.exchange.alternate.is_some()
    }

    /// Notes the exchange in a message, and applies its delay.
    pub(crate) fn stamp(&self, message: &mut v1::Message) {
        str::clone_into(&self.published_to, &mut message.published_to);
        if self.exchange.is_delayed && message.deliver_at.is_none() {
            message.deliver_at = delay(message).map(|delay| (SystemTime::now() + delay).into());
        }
    }
}

/// A delay that is no number of 1 to 2^32 - 1 counts as none, as in RabbitMQ.
fn delay(message: &v1::Message) -> Option<Duration> {
    let header = message.headers.iter().find(|it| it.name == DELAY_HEADER)?;
    let millis: u32 = match header.value.as_ref()? {
        Value::Integer(millis) => u32::try_from(*millis).ok()?,
        Value::Text(text) => text.parse().ok()?,
        _ => return None,
    };
    (millis > 0).then(|| Duration::from_millis(millis.into()))
}

fn not_exchange(address: &Address) -> Refusal {
    let text = format!("{address} keeps its messages, and is no exchange");
    Refusal::new(ErrorCode::WrongKind, text).with("address", address.to_string())
}
