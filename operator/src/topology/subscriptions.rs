//! Keeps bindings from older brokers that would copy too much: those to other namespaces, for which
//! they know no permissions, and those with selectors, which they ignore.

use std::collections::{BTreeMap, VecDeque};

use millrace_proto::v1::TopologyObject;
use millrace_proto::v1::topology_object::Spec;

use super::declared::resource_of;
use super::delta::Page;
use super::exchange::{Exchange, ExchangeError, Pushed};
use super::report::{BrokerTopology, Refused};

/// Beginnings of the versions that do not check bindings to other namespaces. Later ones refuse
/// them until all brokers of the cluster check them.
const UNCHECKED: [&str; 2] = ["0.1.", "0.2."];
/// The same for selectors.
const WITHOUT_SELECTORS: [&str; 3] = ["0.1.", "0.2.", "0.3."];

/// Sends pages to a broker, without the queues that it must not get. These count as refused.
pub(crate) async fn push(
    exchange: &Exchange<'_>,
    broker: &BrokerTopology,
    mut pages: VecDeque<Page>,
) -> Result<Pushed, ExchangeError> {
    let mut withheld = withhold(&broker.version, &mut pages);
    let mut pushed = exchange.push(broker.revision, pages).await?;
    pushed.refused.append(&mut withheld);
    Ok(pushed)
}

fn withhold(version: &str, pages: &mut VecDeque<Page>) -> BTreeMap<String, Refused> {
    let mut withheld = BTreeMap::new();
    let is_among = |all: &[&str]| all.iter().any(|old| version.starts_with(old));
    let obstacle = |object: &TopologyObject| {
        if is_among(&WITHOUT_SELECTORS) && has_selector(object) {
            return Some("a selector needs brokers of version 0.4.0");
        }
        let text = "a binding to a topic of another namespace needs brokers of version 0.3.0";
        (is_among(&UNCHECKED) && is_subscriber(object)).then_some(text)
    };
    for page in pages.iter_mut() {
        for object in page.upserts.extract_if(.., |it| obstacle(it).is_some()) {
            let message = format!("{}, not {version}", obstacle(&object).unwrap_or_default());
            let generation = object.generation;
            withheld.insert(
                object.address,
                Refused {
                    generation,
                    message,
                },
            );
        }
    }
    pages.retain(|page| !page.upserts.is_empty() || !page.removals.is_empty());
    withheld
}

fn has_selector(object: &TopologyObject) -> bool {
    let bindings = match &object.spec {
        Some(Spec::Queue(queue)) => &queue.bindings,
        Some(Spec::Topic(topic)) => &topic.bindings,
        None => return false,
    };
    bindings.iter().any(|it| !it.selector.is_empty())
}

fn is_subscriber(object: &TopologyObject) -> bool {
    let Some(Spec::Queue(queue)) = &object.spec else {
        return false;
    };
    let namespace = |address| resource_of(address).map(|home| home.namespace);
    let mut bindings = queue.bindings.iter();
    bindings.any(|it| namespace(&it.topic) != namespace(&object.address))
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::{Binding, QueueSpec};

    use super::super::delta::pages;
    use super::*;

    #[test]
    fn an_old_broker_gets_no_binding_to_another_namespace_or_with_a_selector() {
        let queue = |name: &str, topic: &str| TopologyObject {
            address: format!("queue/billing/{name}"),
            spec: Some(Spec::Queue(QueueSpec {
                bindings: vec![Binding {
                    topic: topic.to_owned(),
                    ..Binding::default()
                }],
                ..QueueSpec::default()
            })),
            ..TopologyObject::default()
        };
        let both = [("own", "topic/billing/t"), ("far", "topic/shop/t")];
        let mut pages = pages(both.map(|it| queue(it.0, it.1)).into(), Vec::new());

        assert!(withhold("0.3.0", &mut pages).is_empty());
        let withheld = withhold("0.2.0", &mut pages);

        assert_eq!(Vec::from_iter(withheld.keys()), ["queue/billing/far"]);
        assert_eq!(pages[0].upserts, [queue("own", "topic/billing/t")]);

        if let Some(Spec::Queue(own)) = &mut pages[0].upserts[0].spec {
            own.bindings[0].selector = "urgent".into();
        }
        assert!(withhold("0.4.0", &mut pages).is_empty());
        assert_eq!(withhold("0.3.0", &mut pages).len(), 1);
    }
}
