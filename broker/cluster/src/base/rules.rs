//! Decodes and checks the rules of a declared queue.

use std::time::Duration;

use millrace_engine::spec::{
    AlertRules, ConnectionId, MetricsChoice, Ordering, Overflow, PRIORITIES_MAX, QueueRules,
};
use millrace_node::{Paused, WAIT_MAX};
use millrace_proto::v1;
use millrace_types::{NodeId, PRIORITY_MAX, Refusal};

use crate::base::argument::{self, invalid};

/// Upper bound for delays and times to live: ten years.
const TIME_MAX: Duration = Duration::from_secs(87_600 * 3_600);
/// Upper bound for the percentage of deliveries that go to the oldest message instead of the one
/// with the highest priority.
const OLDEST_PERCENT_MAX: u32 = 50;

/// Upper bound for the labels of a queue, as in Amazon SQS, whose tags are labels here.
const LABELS_MAX: usize = 50;
/// Upper bound for the name of a label, in characters.
const LABEL_NAME_CHARS_MAX: usize = 128;
/// Upper bound for the value of a label, in characters.
const LABEL_VALUE_CHARS_MAX: usize = 256;

/// Upper bound for the arguments of a client that a queue keeps.
const CLIENT_ARGUMENTS_BYTES_MAX: usize = 4096;

/// Checks the fields of a queue that the engine does not need, because fronts read them from the
/// declaration.
///
/// # Errors
/// `INVALID_ARGUMENT` with the wrong field.
pub(crate) fn check_kept(spec: &v1::QueueSpec) -> Result<(), Refusal> {
    if let Some(wait) = &spec.receive_wait {
        argument::millis("queue.receive_wait", wait, WAIT_MAX)?;
    }
    let (max, bytes) = (CLIENT_ARGUMENTS_BYTES_MAX, spec.client_arguments.len());
    if bytes > max {
        return Err(argument::over("queue.client_arguments", max, bytes));
    }
    millis("queue.consumer_timeout", spec.consumer_timeout.as_ref())?;
    if !(0..=v1::AmqpType::Quorum as i32).contains(&spec.amqp_type) {
        return Err(invalid("queue.amqp_type", "is neither CLASSIC nor QUORUM"));
    }
    check_labels("queue.labels", &spec.labels)
}

/// Checks the labels of a queue or topic.
///
/// # Errors
/// `INVALID_ARGUMENT` with the field.
pub(crate) fn check_labels(field: &str, labels: &[v1::Label]) -> Result<(), Refusal> {
    if labels.len() > LABELS_MAX {
        let text = format!("are {}; want at most {LABELS_MAX}", labels.len());
        return Err(invalid(field, text));
    }
    let names = labels.iter().map(|label| &label.name);
    if !names.is_sorted_by(|one, next| one < next) {
        return Err(invalid(
            field,
            "are not in order of their names, or not unique",
        ));
    }
    let fits = |label: &v1::Label| {
        (1..=LABEL_NAME_CHARS_MAX).contains(&label.name.chars().count())
            && label.value.chars().count() <= LABEL_VALUE_CHARS_MAX
    };
    if labels.iter().all(fits) {
        return Ok(());
    }
    let text = format!(
        "need a name of 1 to {LABEL_NAME_CHARS_MAX} characters, and a value of at most \
         {LABEL_VALUE_CHARS_MAX}"
    );
    Err(invalid(field, text))
}

/// Decodes the rules of a queue, including those that are other fields of its spec.
///
/// # Errors
/// `INVALID_ARGUMENT` with the wrong field.
pub(crate) fn all_rules(spec: &v1::QueueSpec) -> Result<QueueRules, Refusal> {
    let dropping = spec.dead_letter.as_ref().filter(|it| it.drop);
    if dropping.is_some_and(|it| !it.queue.is_empty() || !it.topic.is_empty() || it.by_subject) {
        let text = "goes without a target for dead letters";
        return Err(invalid("queue.dead_letter.drop", text));
    }
    let mut rules = queue_rules("queue.rules", spec.rules.as_ref())?;
    if rules.displaces_newest && dropping.is_some() {
        (rules.overflow, rules.displaces_newest) = (Overflow::Reject, false);
    }
    let deliveries = spec.delivery.as_ref().map(|it| it.max_deliveries);
    Ok(QueueRules {
        counts_bodies: spec.amqp_type != 0 && spec.limits.is_some_and(|it| it.max_bytes > 0),
        requeues_last: spec.amqp_type() == v1::AmqpType::Quorum
            && deliveries == Some(millrace_proto::DELIVERIES_UNLIMITED)
            && rules.ordering == Ordering::None,
        takes_policies: spec.takes_policies,
        // RabbitMQ's clients retry by expiry, which must not wait for the clock after an outage.
        buries_overdue: spec.amqp_type != 0 && rules.buries_expired && dropping.is_none(),
        drops_dead: dropping.is_some(),
        drops_if_missing: (spec.dead_letter.as_ref()).and_then(|it| it.drop_if_missing),
        auto_delete: spec.auto_delete,
        unused_ttl_ms: millis("queue.unused_ttl", spec.unused_ttl.as_ref())?,
        owner: spec.owner.map(|owner| ConnectionId {
            node: NodeId::new(owner.node),
            start: owner.start,
            number: owner.connection,
        }),
        alerts: (spec.alerts.as_ref()).map_or(Ok(AlertRules::default()), alerts)?,
        observability: metrics_choice(spec.metrics)?,
        ..rules
    })
}

pub(crate) fn alerts(alerts: &v1::QueueAlerts) -> Result<AlertRules, Refusal> {
    use v1::verdict::Kind;
    let field = "queue.alerts.oldest";
    let oldest_ms = millis(field, alerts.oldest.as_ref())?;
    if oldest_ms.is_some_and(|oldest_ms| oldest_ms < 1_000) {
        return Err(invalid(field, "is less than 1 s"));
    }
    let (field, mut disabled) = ("queue.alerts.disabled", 0);
    if alerts.disabled.len() > Kind::ALL.len() {
        return Err(invalid(
            field,
            "has more entries than there are health statuses",
        ));
    }
    let optional = Kind::Full as i32..=Kind::FallsBehind as i32;
    for number in &alerts.disabled {
        if ![Kind::Missed as i32, Kind::Dropping as i32].contains(number)
            && !optional.contains(number)
        {
            let text =
                format!("has {number}; want MISSED, DROPPING, or one of FULL to FALLS_BEHIND");
            return Err(invalid(field, text));
        }
        disabled |= 1 << *number;
    }
    Ok(AlertRules {
        oldest_ms: oldest_ms.unwrap_or(0),
        backlog: alerts.backlog,
        disabled,
    })
}

fn metrics_choice(wire: i32) -> Result<MetricsChoice, Refusal> {
    match v1::QueueMetrics::try_from(wire) {
        Ok(v1::QueueMetrics::Unspecified) => Ok(MetricsChoice::Auto),
        Ok(v1::QueueMetrics::Always) => Ok(MetricsChoice::Always),
        Ok(v1::QueueMetrics::Never) => Ok(MetricsChoice::Never),
        Err(_) => Err(invalid("queue.metrics", format!("{wire} is not known"))),
    }
}

/// Checks that the queue of a resource or file has no setting by which the broker would delete it.
///
/// # Errors
/// `INVALID_ARGUMENT` with the field.
pub(crate) fn check_lasting(spec: &v1::QueueSpec) -> Result<(), Refusal> {
    let fields = [
        ("queue.auto_delete", spec.auto_delete),
        ("queue.unused_ttl", spec.unused_ttl.is_some()),
        ("queue.owner", spec.owner.is_some()),
    ];
    match fields.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(invalid(field, "is only for queues of clients")),
        None => Ok(()),
    }
}

/// The highest priority of a queue; `None` for the usual one, which needs no feature level.
fn priorities(field: &str, asked: Option<u32>) -> Result<Option<u8>, Refusal> {
    match asked.map(|asked| (asked, u8::try_from(asked))) {
        None | Some((_, Ok(PRIORITY_MAX))) => Ok(None),
        Some((_, Ok(highest @ ..=PRIORITIES_MAX))) => Ok(Some(highest)),
        Some((asked, _)) => {
            let text = format!("is {asked}; want 0 to {PRIORITIES_MAX}");
            Err(invalid(field, text))
        }
    }
}

/// Decodes the rules of a queue. `field` is their place in the request.
///
/// # Errors
/// `INVALID_ARGUMENT` with the wrong field.
fn queue_rules(field: &str, rules: Option<&v1::QueueRules>) -> Result<QueueRules, Refusal> {
    use v1::queue_rules::{Ordering as Order, Overflow as Full};
    let Some(rules) = rules else {
        return Ok(QueueRules::default());
    };
    let part = |name: &str| format!("{field}.{name}");
    let unknown = |name: &str, value: i32| invalid(part(name), format!("{value} is not known"));
    let paused = v1::Paused::try_from(rules.paused).map_err(|_| unknown("paused", rules.paused))?;
    let overflow = match Full::try_from(rules.overflow) {
        Ok(Full::Reject) => Overflow::Reject,
        Ok(Full::DropOldest) => Overflow::DropOldest,
        Ok(Full::DeadLetter | Full::DeadLetterNewest) => Overflow::DeadLetter,
        Err(_) => return Err(unknown("overflow", rules.overflow)),
    };
    let ordering = match Order::try_from(rules.ordering) {
        Ok(Order::None) => Ordering::None,
        Ok(Order::Key) => Ordering::Key,
        Err(_) => return Err(unknown("ordering", rules.ordering)),
    };
    if rules.oldest_percent > OLDEST_PERCENT_MAX {
        let text = format!(
            "is {}; want 0 to {OLDEST_PERCENT_MAX}",
            rules.oldest_percent
        );
        return Err(invalid(part("oldest_percent"), text));
    }
    if ordering == Ordering::Key && overflow != Overflow::Reject {
        let text = "must be REJECT, because KEY orders messages and none of them may be left out";
        return Err(invalid(part("overflow"), text));
    }
    if ordering == Ordering::Key && rules.oldest_percent > 0 {
        return Err(invalid(
            part("oldest_percent"),
            "is not possible with order by key",
        ));
    }
    if rules.park_failed && ordering != Ordering::Key {
        let text = "needs order by KEY: without it, a parked message holds back nothing";
        return Err(invalid(part("park_failed"), text));
    }
    Ok(QueueRules {
        paused: self::paused(paused),
        delay_ms: millis(&part("delay"), rules.delay.as_ref())?.unwrap_or_default(),
        ttl_ms: match rules.ttl {
            // Only a consumer that is ready gets a message within the millisecond of its arrival.
            Some(ttl) if ttl == prost_types::Duration::default() => Some(1),
            ttl => millis(&part("ttl"), ttl.as_ref())?,
        },
        prolongs: rules.prolongs,
        buries_expired: rules.bury_expired,
        overflow,
        oldest_percent: rules.oldest_percent,
        single_consumer: rules.single_consumer,
        ordering,
        parks_failed: rules.park_failed,
        displaces_newest: rules.overflow() == Full::DeadLetterNewest,
        excludes_in_flight: rules.exclude_in_flight,
        priorities: priorities(&part("priorities"), rules.priorities)?,
        default_priority: priorities(&part("default_priority"), Some(rules.default_priority))?
            .unwrap_or(PRIORITY_MAX),
        ..QueueRules::default()
    })
}

/// Decodes what is paused in a queue.
#[must_use]
pub const fn paused(paused: v1::Paused) -> Paused {
    match paused {
        v1::Paused::NothingPaused => Paused::Nothing,
        v1::Paused::PublishingPaused => Paused::Publishing,
        v1::Paused::DeliveryPaused => Paused::Delivery,
        v1::Paused::EverythingPaused => Paused::Everything,
    }
}

fn millis(field: &str, time: Option<&prost_types::Duration>) -> Result<Option<u64>, Refusal> {
    let Some(time) = time else {
        return Ok(None);
    };
    let parsed = Duration::try_from(*time).ok();
    let parsed = parsed.filter(|time| (Duration::from_millis(1)..=TIME_MAX).contains(time));
    let parsed = parsed.ok_or_else(|| invalid(field, "is not from 1 ms to 10 years"))?;
    Ok(Some(u64::try_from(parsed.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: i64) -> Option<prost_types::Duration> {
        Some(prost_types::Duration { seconds, nanos: 0 })
    }

    #[test]
    fn no_rules_make_a_plain_queue() {
        assert_eq!(queue_rules("rules", None), Ok(QueueRules::default()));
        let empty = v1::QueueRules::default();
        assert_eq!(
            queue_rules("rules", Some(&empty)),
            Ok(QueueRules::default())
        );
    }

    #[test]
    fn each_rule_is_understood() {
        let wire = v1::QueueRules {
            paused: v1::Paused::DeliveryPaused.into(),
            delay: seconds(2),
            ttl: seconds(3),
            bury_expired: true,
            overflow: v1::queue_rules::Overflow::DropOldest.into(),
            oldest_percent: 5,
            single_consumer: true,
            ordering: 0,
            park_failed: false,
            exclude_in_flight: false,
            priorities: Some(31),
            default_priority: 4,
            prolongs: true,
        };
        let rules = QueueRules {
            paused: Paused::Delivery,
            delay_ms: 2000,
            ttl_ms: Some(3000),
            buries_expired: true,
            overflow: Overflow::DropOldest,
            oldest_percent: 5,
            single_consumer: true,
            ordering: Ordering::None,
            priorities: Some(31),
            default_priority: 4,
            prolongs: true,
            ..QueueRules::default()
        };
        assert_eq!(queue_rules("rules", Some(&wire)), Ok(rules));
    }

    #[test]
    fn alerts_are_checked_and_need_feature_level_four() {
        use v1::verdict::Kind;
        let with = |oldest, kind: Kind| v1::QueueAlerts {
            oldest,
            backlog: 7,
            disabled: vec![kind.into()],
        };
        let understood = AlertRules {
            oldest_ms: 2_000,
            backlog: 7,
            disabled: 1 << 6,
        };
        let fine = with(seconds(2), Kind::NobodyConsumes);
        assert_eq!(alerts(&fine), Ok(understood));
        for (field, wrong) in [
            ("queue.alerts.oldest", with(seconds(0), Kind::Full)),
            ("queue.alerts.disabled", with(None, Kind::NoLeader)),
            ("queue.alerts.disabled", with(None, Kind::Paused)),
        ] {
            assert_eq!(alerts(&wrong).unwrap_err().metadata["field"], field);
        }
        for (field, alerts, metrics) in [("alerts", Some(fine), 0), ("observability", None, 2)] {
            let spec = v1::QueueSpec {
                alerts,
                metrics,
                ..v1::QueueSpec::default()
            };
            let object = v1::TopologyObject {
                address: "queue/a/b".into(),
                spec: Some(v1::topology_object::Spec::Queue(spec)),
                ..v1::TopologyObject::default()
            };
            let declared = crate::base::topology::declared_by_client(&object).unwrap();
            let needs = declared.needs().unwrap();
            assert_eq!((needs.level, needs.field), (4, field));
        }
    }

    #[test]
    fn a_wrong_rule_is_named() {
        let by_key = v1::QueueRules {
            ordering: v1::queue_rules::Ordering::Key.into(),
            ..v1::QueueRules::default()
        };
        type Spoil = fn(&mut v1::QueueRules);
        let table: [(&str, Spoil); 10] = [
            ("paused", |it| it.paused = 9),
            ("ordering", |it| it.ordering = 9),
            ("overflow", |it| it.overflow = 9),
            ("overflow", |it| it.overflow = 1),
            ("oldest_percent", |it| it.oldest_percent = 1),
            ("oldest_percent", |it| {
                (it.ordering, it.oldest_percent) = (0, 51)
            }),
            ("park_failed", |it| {
                (it.ordering, it.park_failed) = (0, true)
            }),
            ("delay", |it| it.delay = seconds(-1)),
            ("ttl", |it| it.ttl = seconds(-1)),
            ("priorities", |it| it.priorities = Some(32)),
        ];
        let parking = v1::QueueRules {
            park_failed: true,
            ..by_key
        };
        assert!(queue_rules("rules", Some(&by_key)).is_ok());
        assert!(queue_rules("rules", Some(&parking)).unwrap().parks_failed);
        for (field, spoil) in table {
            let mut rules = by_key;
            spoil(&mut rules);
            let refusal = queue_rules("rules", Some(&rules)).unwrap_err();
            assert_eq!(refusal.metadata["field"], format!("rules.{field}"));
        }
    }
}
