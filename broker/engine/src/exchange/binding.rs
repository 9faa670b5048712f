//! A binding of an exchange, and its limits.

use alloc::format;
use alloc::string::{String, ToString};

use millrace_types::{Address, HEADERS_MAX, Refusal, SUBJECT_BYTES_MAX, sns};
use serde::{Deserialize, Serialize};

use super::{Expected, Selector};
use crate::refusal;

/// Upper bound of a weight in a consistent-hash exchange. Each unit costs a step for each message.
pub const WEIGHT_MAX: u32 = 1_000;
/// Upper bound of the names and values in the conditions of one binding. Every node has all
/// bindings in memory.
const CONDITIONS_BYTES_MAX: usize = 4 << 10;

/// Passes messages of an exchange on. Bindings are ordered by their destinations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExchangeBinding {
    /// A queue, another exchange or a stored topic, in the namespace of the exchange.
    pub destination: Address,
    /// Address of the exchange.
    pub source: Address,
    /// The messages that are passed on.
    pub selector: Selector,
}

impl ExchangeBinding {
    /// Checks everything that does not depend on the catalogue.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with `address` and `field`.
    pub fn check(&self) -> Result<(), Refusal> {
        let (source, destination) = (&self.source, &self.destination);
        if source.is_queue() || source.namespace() != destination.namespace() {
            let text = format!("{source} is not an exchange in the namespace of the destination");
            return Err(self.wrong("topic", text));
        }
        if matches!(destination, Address::DeadLetter { .. }) {
            return Err(self.wrong("queue", "is not a declared queue".into()));
        }
        let conditions = self.selector.conditions();
        let bytes = conditions.iter();
        let bytes = bytes.map(|it| it.name.len() + it.expected.bytes()).sum();
        for (field, unit, actual, limit) in [
            (
                "pattern",
                "bytes",
                self.selector.key.len(),
                SUBJECT_BYTES_MAX,
            ),
            ("headers", "entries", conditions.len(), HEADERS_MAX),
            ("headers", "bytes", bytes, CONDITIONS_BYTES_MAX),
        ] {
            if actual > limit {
                let text = format!("has {actual} {unit}; want at most {limit}");
                let refusal = self.wrong(field, text).with("limit", limit.to_string());
                return Err(refusal.with("actual", actual.to_string()));
            }
        }
        Ok(())
    }

    /// The share of the binding in a consistent-hash exchange; `None` if its key is no weight. The
    /// default pattern `#` stands for 1.
    #[must_use]
    pub fn weight(&self) -> Option<u32> {
        match self.selector.key.as_str() {
            "#" => Some(1),
            key => key.parse().ok().filter(|it| (1..=WEIGHT_MAX).contains(it)),
        }
    }

    /// True for a subscription of SNS, which stays while its queue is missing.
    #[must_use]
    pub fn outlives_queue(&self) -> bool {
        let mut arguments = self.selector.conditions().iter();
        self.destination.is_queue()
            && [sns::ENVELOPE_KEY, sns::RAW_KEY].contains(&self.selector.key.as_str())
            && arguments.any(|it| it.name == sns::ENDPOINT)
    }

    /// True for a subscription of SNS whose endpoint is a FIFO queue.
    #[must_use]
    pub fn is_for_fifo(&self) -> bool {
        let is_fifo =
            |it: &Expected| matches!(it, Expected::Written(arn) if arn.ends_with(sns::FIFO));
        let mut arguments = self.selector.conditions().iter();
        self.outlives_queue()
            && arguments.any(|it| it.name == sns::ENDPOINT && is_fifo(&it.expected))
    }

    pub(crate) fn wrong(&self, field: &str, text: String) -> Refusal {
        let (source, destination) = (&self.source, &self.destination);
        refusal::invalid(format!(
            "binding of {destination} to {source}: {field} {text}"
        ))
        .with("address", destination.to_string())
        .with("field", field)
    }
}
