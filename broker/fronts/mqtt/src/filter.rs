//! Reads the topic filters of SUBSCRIBE and UNSUBSCRIBE. Pure.

use millrace_cluster::SharedTarget;
use millrace_types::SubjectFilter;

use crate::fault::Fault;
use crate::packet::ReasonCode;

/// What a topic filter asks for.
#[derive(Debug)]
pub(crate) enum Filter {
    /// Every message that matches.
    Plain(SubjectFilter),
    /// A share of the messages of a queue.
    Shared(SharedTarget),
}

impl Filter {
    pub(crate) fn parse(text: &str) -> Result<Self, Fault> {
        let parsed = match SharedTarget::parse(text) {
            Some(target) => target.map(Self::Shared).map_err(|it| it.message),
            None => (SubjectFilter::from_mqtt(text).map(Self::Plain)).map_err(|it| it.to_string()),
        };
        parsed.map_err(|why| Fault::new(ReasonCode::TopicFilterInvalid, why))
    }

    /// The subjects that the client can get.
    pub(crate) fn subjects(&self) -> SubjectFilter {
        match self {
            Self::Plain(filter) | Self::Shared(SharedTarget::Group { filter, .. }) => {
                filter.clone()
            }
            Self::Shared(SharedTarget::Queue(_)) => {
                SubjectFilter::from_mqtt("#").expect("the filter is valid")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_filter_needs_a_name_and_a_valid_filter() {
        for text in ["$share/a/b/+", "$share/a//", "$queue/a.b"] {
            assert!(
                matches!(Filter::parse(text), Ok(Filter::Shared(_))),
                "{text}"
            );
        }
        for text in ["$share", "$shared/a/b", "a/$share/b/c"] {
            assert!(
                matches!(Filter::parse(text), Ok(Filter::Plain(_))),
                "{text}"
            );
        }
        let shared = [
            "$share/a",
            "$share//b",
            "$share/a/",
            "$share/+/b",
            "$share/a/#/b",
        ];
        for text in shared.into_iter().chain(["$queue/", "", "a+"]) {
            let fault = Filter::parse(text).unwrap_err();
            assert_eq!(fault.reason, ReasonCode::TopicFilterInvalid, "{text}");
        }
    }
}
