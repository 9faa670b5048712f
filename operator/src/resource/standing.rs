//! Derives the status of a Queue or Topic. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use millrace_crds::{Queue, Topic};
use serde::Serialize;

use super::drained::{drained, unanswered};
use super::{ClusterLookup, HasStanding};
use crate::condition::{Truth, Verdict, conditions};
use crate::figures::{Figures, Findings};
use crate::names::ClusterKey;
use crate::reasons::{self, condition};
use crate::topology::declared::{Declares, Duplicate};
use crate::topology::report::{BrokerContact, ObjectOnBroker, Problem, Report};
use crate::topology::resolve::NO_CLUSTER;

/// Status of a Queue or Topic; both have the same fields.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Standing {
    /// `metadata.generation` that the conditions are about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// `Ready` and `Synced`, and for a queue also `Drained`.
    pub conditions: Vec<Condition>,
    /// The newest generation that all shards have applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// Address that clients use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The cluster that the resource belongs to, or [`NO_CLUSTER`].
    pub cluster: String,
    /// The verdict, and the rounded figures: backlog of a queue, contents of a topic.
    #[serde(flatten)]
    pub findings: Findings,
}

/// The status as last written.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Previous {
    /// `None` if no status was ever written.
    pub standing: Option<Standing>,
}

impl HasStanding for Queue {
    fn previous(&self) -> Previous {
        let standing = self.status.clone().map(|status| Standing {
            observed_generation: status.observed_generation,
            conditions: status.conditions,
            applied_generation: status.applied_generation,
            address: status.address,
            cluster: status.cluster,
            findings: self.findings(),
        });
        Previous { standing }
    }

    fn findings(&self) -> Findings {
        let status = self.status.as_ref();
        Findings {
            figures: Figures::Backlog(status.map(|it| it.backlog.clone()).unwrap_or_default()),
            verdict: status.map(|it| it.verdict.clone()).unwrap_or_default(),
        }
    }
}

impl HasStanding for Topic {
    fn previous(&self) -> Previous {
        let standing = self.status.clone().map(|status| Standing {
            observed_generation: status.observed_generation,
            conditions: status.conditions,
            applied_generation: status.applied_generation,
            address: status.address,
            cluster: status.cluster,
            findings: self.findings(),
        });
        Previous { standing }
    }

    fn findings(&self) -> Findings {
        let status = self.status.as_ref();
        Findings {
            figures: Figures::Content(status.map(|it| it.content.clone()).unwrap_or_default()),
            verdict: status.map(|it| it.verdict.clone()).unwrap_or_default(),
        }
    }
}

/// Derives the status of the resource that declares the queue or topic at `address`. `None` for
/// `findings` keeps those in the previous status.
#[must_use]
pub(crate) fn standing<K: Declares>(
    meta: &ObjectMeta,
    address: &str,
    place: &ClusterLookup,
    findings: Option<Findings>,
    previous: &Previous,
    now: Timestamp,
) -> Standing {
    let before = previous.standing.as_ref();
    let (ClusterLookup::In { report: None, .. }, Some(before)) = (place, before) else {
        let said = || before.map(|before| before.findings.clone());
        let findings = findings.or_else(said);
        let mut findings = findings.unwrap_or_else(|| Findings::unknown(K::KIND));
        if unanswered(place).is_some() {
            findings = Findings::unknown(K::KIND);
        }
        return decided(meta, address, place, findings, before, now);
    };
    // An operator that has just started has no report yet, and keeps the status as it was.
    before.clone()
}

fn decided(
    meta: &ObjectMeta,
    address: &str,
    place: &ClusterLookup,
    findings: Findings,
    before: Option<&Standing>,
    now: Timestamp,
) -> Standing {
    let generation = meta.generation.unwrap_or_default();
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    let held = match place {
        ClusterLookup::In { report, .. } => report
            .as_ref()
            .and_then(|report| report.answer())
            .and_then(|a| a.objects.get(address)),
        ClusterLookup::Invalid(_) | ClusterLookup::Nowhere(_) => None,
    };
    let held = held.filter(|held| Some(held.uid.as_str()) == meta.uid.as_deref());
    let mut verdicts = match place {
        ClusterLookup::Invalid(problem) => both(reasons::INVALID, problem),
        ClusterLookup::Nowhere(unresolved) => both(unresolved.reason, &unresolved.message),
        ClusterLookup::In { report: None, .. } => {
            both(reasons::BROKER_UNAVAILABLE, "the broker was not asked yet")
        }
        ClusterLookup::In {
            report: Some(report),
            cluster,
        } => match &report.broker {
            BrokerContact::Unavailable { reason, .. } => {
                let cluster = shown(cluster, namespace);
                let message = format!("see condition Synced of BrokerCluster {cluster}");
                both(reason, &message)
            }
            BrokerContact::Answered(_) => {
                match meta.uid.as_ref().and_then(|it| report.duplicates.get(it)) {
                    Some(duplicate) => both(reasons::DUPLICATE_NAME, &taken(duplicate)),
                    None => in_cluster(report, address, generation, held),
                }
            }
        },
    };
    verdicts.extend(drained(&findings.figures, place, before));
    let applied = held.filter(|held| held.applied && !held.orphaned);
    let applied = applied.map(|held| held.generation);
    Standing {
        observed_generation: Some(generation),
        conditions: conditions(
            before.map_or(&[], |before| before.conditions.as_slice()),
            verdicts,
            generation,
            now,
        ),
        applied_generation: applied.or_else(|| before.and_then(|b| b.applied_generation)),
        address: Some(address.to_owned()),
        cluster: match place {
            ClusterLookup::In { cluster, .. } => shown(cluster, namespace),
            // A mistake in the spec must not part a resource from its cluster.
            ClusterLookup::Invalid(_) => before.map_or(NO_CLUSTER, |it| &it.cluster).to_owned(),
            ClusterLookup::Nowhere(_) => NO_CLUSTER.to_owned(),
        },
        findings,
    }
}

/// Name of a cluster as seen from a namespace: with its own namespace if that is another one.
fn shown(cluster: &ClusterKey, namespace: &str) -> String {
    match cluster.namespace == namespace {
        true => cluster.name.clone(),
        false => cluster.to_string(),
    }
}

fn taken(duplicate: &Duplicate) -> String {
    let Duplicate { address, older } = duplicate;
    format!("{address} is declared by the older resource {older}: choose another spec.name")
}

/// Both conditions false, for the same reason.
fn both(reason: &str, message: &str) -> Vec<Verdict> {
    [condition::READY, condition::SYNCED]
        .map(|type_| Verdict::new(type_, Truth::False, reason, message))
        .into()
}

/// What brokers report of an object that is ready, the most important first. None of them may hold
/// up a sync, such as the one that promotes a link or upgrades the brokers.
const NOTICES: [&str; 3] = [
    reasons::STANDBY,
    reasons::HANDED_OVER,
    reasons::SELECTOR_NEVER_MATCHES,
];

fn in_cluster(
    report: &Report,
    address: &str,
    generation: i64,
    held: Option<&ObjectOnBroker>,
) -> Vec<Verdict> {
    if let Some(refused) = report.refused.get(address)
        && refused.generation == generation
    {
        return both(reasons::REFUSED, &refused.message);
    }
    let current =
        held.filter(|held| held.generation == generation && held.applied && !held.orphaned);
    let Some(held) = current else {
        return both(
            reasons::SYNCING,
            "the broker has not applied this generation yet",
        );
    };
    let synced = Verdict::new(
        condition::SYNCED,
        Truth::True,
        reasons::READY,
        "every shard has applied this generation",
    );
    let is_notice = |it: &&Problem| NOTICES.contains(&&*it.reason);
    let (notices, problems): (Vec<_>, Vec<_>) = held.problems.iter().partition(is_notice);
    let notice = (NOTICES.iter()).find_map(|name| notices.iter().find(|it| it.reason == *name));
    let (reason, message) = match notice {
        Some(notice) => (&*notice.reason, &*notice.message),
        None => (reasons::READY, "it works as declared"),
    };
    let ready = match problems.first() {
        None if !report.serves => Verdict::new(
            condition::READY,
            Truth::False,
            reasons::BROKER_UNAVAILABLE,
            "the broker pod is not ready",
        ),
        None => Verdict::new(condition::READY, Truth::True, reason, message),
        Some(first) => {
            let messages: Vec<&str> = held.problems.iter().map(|p| p.message.as_str()).collect();
            let message = messages.join("; ");
            Verdict::new(
                condition::READY,
                Truth::False,
                first.reason.clone(),
                message,
            )
        }
    };
    let adopted = held.adopted.then(|| {
        Verdict::new(
            condition::ADOPTED,
            Truth::True,
            reasons::DECLARED_BY_CLIENTS,
            "clients had declared it before, and its messages were kept",
        )
    });
    [ready, synced].into_iter().chain(adopted).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::condition::find;
    use crate::topology::report::{BrokerTopology, Refused};
    use crate::topology::resolve::Unresolved;

    fn meta() -> ObjectMeta {
        ObjectMeta {
            namespace: Some("shop".to_owned()),
            name: Some("orders".to_owned()),
            uid: Some("u1".to_owned()),
            generation: Some(3),
            ..ObjectMeta::default()
        }
    }

    fn held() -> ObjectOnBroker {
        ObjectOnBroker {
            uid: "u1".to_owned(),
            generation: 3,
            applied: true,
            orphaned: false,
            expires_at: None,
            problems: Vec::new(),
            adopted: false,
        }
    }

    fn holding(held: ObjectOnBroker) -> Report {
        let objects = [("queue/shop/orders".to_owned(), held)].into();
        Report {
            broker: BrokerContact::Answered(BrokerTopology {
                objects,
                ..BrokerTopology::default()
            }),
            serves: true,
            refused: [].into(),
            duplicates: [].into(),
            unsent: 0,
            resent_at: None,
            sent: 0,
            frozen: None,
        }
    }

    fn within(report: Report) -> Standing {
        let place = ClusterLookup::In {
            cluster: ClusterKey::new("shop", "main"),
            report: Some(Arc::new(report)),
        };
        standing::<Queue>(
            &meta(),
            "queue/shop/orders",
            &place,
            None,
            &Previous::default(),
            Timestamp::UNIX_EPOCH,
        )
    }

    fn says<'a>(standing: &'a Standing, type_: &str) -> (&'a str, &'a str) {
        let condition = find(&standing.conditions, type_).unwrap();
        if let Some(reason) = reasons::find(&condition.reason) {
            assert!(reason.conditions.contains(&type_), "{type_}: {reason:?}");
        }
        (&condition.status, &condition.reason)
    }

    #[test]
    fn a_queue_that_the_broker_has_applied_is_ready_and_says_its_address() {
        let standing = within(holding(held()));

        assert_eq!(says(&standing, "Ready"), ("True", reasons::READY));
        assert_eq!(says(&standing, "Synced"), ("True", reasons::READY));
        assert_eq!(standing.address.as_deref(), Some("queue/shop/orders"));
        assert_eq!(standing.cluster, "main");
        assert_eq!(standing.applied_generation, Some(3));
        assert_eq!(standing.observed_generation, Some(3));
    }

    #[test]
    fn what_the_broker_has_of_an_older_generation_or_another_uid_is_still_syncing() {
        for other in [
            ObjectOnBroker {
                generation: 2,
                ..held()
            },
            ObjectOnBroker {
                uid: "older".to_owned(),
                ..held()
            },
            ObjectOnBroker {
                applied: false,
                ..held()
            },
            ObjectOnBroker {
                orphaned: true,
                expires_at: None,
                ..held()
            },
        ] {
            let standing = within(holding(other));

            assert_eq!(says(&standing, "Ready"), ("False", reasons::SYNCING));
        }
    }

    #[test]
    fn a_queue_is_not_ready_before_clients_can_reach_the_broker() {
        let starting = Report {
            serves: false,
            ..holding(held())
        };

        let standing = within(starting);

        assert_eq!(says(&standing, "Synced"), ("True", reasons::READY));
        let expected = ("False", reasons::BROKER_UNAVAILABLE);
        assert_eq!(says(&standing, "Ready"), expected);
    }

    #[test]
    fn a_queue_that_clients_had_declared_before_says_so() {
        let adopted = ObjectOnBroker {
            adopted: true,
            ..held()
        };
        let standing = within(holding(adopted));

        let expected = ("True", reasons::DECLARED_BY_CLIENTS);
        assert_eq!(says(&standing, "Adopted"), expected);
        let own = within(holding(held()));
        assert_eq!(find(&own.conditions, "Adopted"), None);
    }

    #[test]
    fn a_queue_whose_name_an_older_one_has_says_which() {
        let mut report = holding(ObjectOnBroker {
            uid: "u0".to_owned(),
            ..held()
        });
        let duplicate = Duplicate {
            address: "queue/shop/orders".to_owned(),
            older: "first".to_owned(),
        };
        report.duplicates.insert("u1".to_owned(), duplicate);

        let standing = within(report);

        assert_eq!(says(&standing, "Ready"), ("False", reasons::DUPLICATE_NAME));
        let ready = find(&standing.conditions, "Ready").unwrap();
        assert!(
            ready.message.contains("resource first"),
            "{}",
            ready.message
        );
    }

    #[test]
    fn a_problem_keeps_a_synced_queue_from_being_ready() {
        let problem = |reason: &str, message: &str| Problem {
            reason: reason.to_owned(),
            message: message.to_owned(),
        };
        let problems = vec![
            problem("TopicNotFound", "no a"),
            problem("TargetFull", "b is full"),
        ];

        let standing = within(holding(ObjectOnBroker { problems, ..held() }));

        assert_eq!(says(&standing, "Synced"), ("True", reasons::READY));
        assert_eq!(says(&standing, "Ready"), ("False", "TopicNotFound"));
        let ready = find(&standing.conditions, "Ready").unwrap();
        assert_eq!(ready.message, "no a; b is full");
    }

    #[test]
    fn a_refusal_counts_only_for_the_generation_that_was_refused() {
        for (generation, reason) in [(3, reasons::REFUSED), (2, reasons::SYNCING)] {
            let mut report = holding(ObjectOnBroker {
                generation: 1,
                ..held()
            });
            let refused = Refused {
                generation,
                message: "too many".to_owned(),
            };
            report
                .refused
                .insert("queue/shop/orders".to_owned(), refused);

            let standing = within(report);

            assert_eq!(says(&standing, "Ready"), ("False", reason));
            assert_eq!(standing.applied_generation, Some(1));
        }
    }

    #[test]
    fn what_was_applied_stays_known_while_the_broker_is_away() {
        let mut standing_before = within(holding(held()));
        standing_before.findings = Findings::nothing(Queue::KIND);
        let previous = Previous {
            standing: Some(standing_before),
        };
        let gone = Report::unavailable(reasons::BROKER_UNAVAILABLE, "gone");
        let place = ClusterLookup::In {
            cluster: ClusterKey::new("shop", "main"),
            report: Some(Arc::new(gone)),
        };

        let after = standing::<Queue>(
            &meta(),
            "queue/shop/orders",
            &place,
            None,
            &previous,
            Timestamp::UNIX_EPOCH,
        );

        assert_eq!(
            says(&after, "Ready"),
            ("False", reasons::BROKER_UNAVAILABLE)
        );
        assert_eq!(after.applied_generation, Some(3));
        assert_eq!(after.findings, Findings::unknown(Queue::KIND));
    }

    #[test]
    fn a_role_in_a_link_or_a_doubtful_selector_is_shown_and_is_no_failure() {
        for reason in ["Standby", "HandedOver", "SelectorNeverMatches"] {
            assert!(!crate::condition::stalls(reason));
            let (reason, message) = (reason.to_owned(), "take note".to_owned());
            let problems = vec![Problem {
                reason: reason.clone(),
                message,
            }];

            let standing = within(holding(ObjectOnBroker { problems, ..held() }));

            assert_eq!(says(&standing, "Ready"), ("True", &*reason));
        }
    }

    #[test]
    fn a_reference_that_leads_nowhere_is_the_reason() {
        let place = ClusterLookup::Nowhere(Unresolved {
            reason: reasons::CLUSTER_NOT_FOUND,
            message: "none".to_owned(),
        });

        let standing = standing::<Topic>(
            &meta(),
            "topic/shop/orders",
            &place,
            None,
            &Previous::default(),
            Timestamp::UNIX_EPOCH,
        );

        assert_eq!(
            says(&standing, "Ready"),
            ("False", reasons::CLUSTER_NOT_FOUND)
        );
        assert_eq!(standing.cluster, NO_CLUSTER);
        assert_eq!(standing.address.as_deref(), Some("topic/shop/orders"));
    }

    #[test]
    fn an_operator_that_has_not_asked_yet_leaves_what_the_one_before_it_wrote() {
        let ready = within(holding(held()));
        let place = ClusterLookup::In {
            cluster: ClusterKey::new("shop", "main"),
            report: None,
        };
        let standing = |previous| {
            standing::<Queue>(
                &meta(),
                "queue/shop/orders",
                &place,
                None,
                &Previous { standing: previous },
                Timestamp::now(),
            )
        };

        assert_eq!(standing(Some(ready.clone())), ready);
        assert_eq!(
            says(&standing(None), "Ready"),
            ("False", reasons::BROKER_UNAVAILABLE)
        );
    }
}
