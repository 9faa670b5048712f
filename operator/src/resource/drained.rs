//! Decides the condition `Drained`: whether a queue is empty. Pure.

use super::{ClusterLookup, Standing};
use crate::condition::{Truth, Verdict, find};
use crate::figures::Figures;
use crate::reasons::{self, condition};
use crate::topology::report::BrokerContact;

/// The condition `Drained`; `None` for topics, and if brokers that answer report no figures.
pub(super) fn drained(
    figures: &Figures,
    place: &ClusterLookup,
    before: Option<&Standing>,
) -> Option<Verdict> {
    let verdict = |truth, reason: &str, message: String| {
        Some(Verdict::new(condition::DRAINED, truth, reason, message))
    };
    if let Some(reason) = unanswered(place) {
        find(&before?.conditions, condition::DRAINED)?;
        let message = "no broker can report what it holds".to_owned();
        return verdict(Truth::Unknown, reason, message);
    }
    let is_drained = figures.is_drained()?;
    match figures {
        Figures::Backlog(_) if is_drained => {
            let message = "it held no message when the brokers were asked last";
            verdict(Truth::True, reasons::EMPTY, message.to_owned())
        }
        Figures::Backlog(it) => {
            let message = format!(
                "{} can be delivered, {} are with consumers, {} wait for a retry",
                it.ready, it.in_flight, it.delayed
            );
            verdict(Truth::False, reasons::HOLDS_MESSAGES, message)
        }
        Figures::Content(_) => None,
    }
}

/// Why no broker can be asked about a resource; `None` if one has answered.
pub(super) fn unanswered(place: &ClusterLookup) -> Option<&'static str> {
    match place {
        ClusterLookup::Invalid(_) => Some(reasons::INVALID),
        ClusterLookup::Nowhere(unresolved) => Some(unresolved.reason),
        ClusterLookup::In { report: None, .. } => Some(reasons::BROKER_UNAVAILABLE),
        ClusterLookup::In {
            report: Some(report),
            ..
        } => match &report.broker {
            BrokerContact::Unavailable { reason, .. } => Some(reason),
            BrokerContact::Answered(_) => None,
        },
    }
}
