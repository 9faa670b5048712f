//! Combines a client's declaration with the settings of policies. Pure. A valid declaration stays
//! valid: a setting that a queue cannot have is left out.

use millrace_proto::DELIVERIES_UNLIMITED;
use millrace_proto::v1::queue_policy::Target;
use millrace_proto::v1::queue_rules::{Ordering, Overflow};
use millrace_proto::v1::queue_spec::DeadLetter;
use millrace_proto::v1::{AmqpType, DeletionPolicy, PolicySettings, QueueRules, QueueSpec};
use millrace_types::{Address, IN_FLIGHT_MAX};
use prost_types::Duration;

use crate::base::topology::defaults;

/// The delivery limit of a queue that a JMS client creates by using it.
const JMS_DELIVERIES: u32 = 10;
/// Their default priority, from feature level 6 on.
const JMS_PRIORITY: u32 = 4;

/// The delivery limit of a quorum queue that names none.
const QUORUM_DELIVERIES: u32 = 21;

/// How a queue was declared, which decides its defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueFlavour {
    Native,
    Jms,
    Classic,
    Quorum,
    /// The queue of a shared subscription, which never refuses and ends with its subscribers.
    Shared,
}

impl QueueFlavour {
    pub(super) fn of(spec: &QueueSpec) -> Self {
        let delivery = spec.delivery.unwrap_or_default();
        let jms_rules = QueueRules {
            default_priority: JMS_PRIORITY,
            ..QueueRules::default()
        };
        let has_jms_defaults = delivery.max_deliveries == JMS_DELIVERIES
            && delivery.max_in_flight == IN_FLIGHT_MAX
            && spec.deletion_policy() == DeletionPolicy::Delete
            && spec.rules.is_none_or(|it| it == jms_rules);
        match spec.rabbitmq_type() {
            None if has_jms_defaults => Self::Jms,
            None => Self::Native,
            Some(AmqpType::Quorum) => Self::Quorum,
            Some(_) => Self::Classic,
        }
    }

    pub(super) const fn target(self) -> Target {
        match self {
            Self::Native | Self::Jms | Self::Shared => Target::Queues,
            Self::Classic => Target::ClassicQueues,
            Self::Quorum => Target::QuorumQueues,
        }
    }

    const fn is_amqp(self) -> bool {
        matches!(self, Self::Classic | Self::Quorum)
    }
}

/// The values that the client has chosen. One that equals the protocol's default counts only if the
/// declaration tells that it was named.
pub(super) fn chosen(spec: &QueueSpec, flavour: QueueFlavour) -> PolicySettings {
    let mut own = PolicySettings::of(spec);
    own.dead_letter.take_if(|it| {
        let has_limits = it.limits.unwrap_or_default() != Default::default();
        let has_target = it.by_subject || !it.queue.is_empty() || !it.topic.is_empty();
        !(has_target || has_limits || (it.drop && flavour == QueueFlavour::Native))
    });
    let (has_deliveries, has_overflow) = match flavour {
        QueueFlavour::Shared => return PolicySettings::default(),
        QueueFlavour::Jms => (own.dead_letter.is_some(), false),
        // The API server fills in the defaults of YAML, so its author sees them as the queue's own.
        QueueFlavour::Native if spec.takes_policies => (true, true),
        QueueFlavour::Native => (
            spec.explicit_max_deliveries
                || own.max_deliveries != defaults::DELIVERIES
                || own.dead_letter.is_some(),
            spec.explicit_overflow || own.overflow() != Overflow::Reject,
        ),
        QueueFlavour::Classic | QueueFlavour::Quorum if spec.client_arguments.is_empty() => (
            flavour == QueueFlavour::Classic || own.max_deliveries != QUORUM_DELIVERIES,
            matches!(
                own.overflow(),
                Overflow::Reject | Overflow::DeadLetterNewest
            ),
        ),
        QueueFlavour::Classic | QueueFlavour::Quorum => (
            spec.has_argument(b"\x10x-delivery-limit"),
            spec.has_argument(b"\x0ax-overflow"),
        ),
    };
    if !has_deliveries || own.max_deliveries == DELIVERIES_UNLIMITED {
        own.max_deliveries = 0;
    }
    own.overflow.take_if(|_| !has_overflow);
    own
}

/// Applies the defaults of a policy to the declaration of the queue at `address`.
pub(super) fn apply_defaults(
    spec: &mut QueueSpec,
    address: &Address,
    flavour: QueueFlavour,
    given: &PolicySettings,
) {
    let own = chosen(spec, flavour);
    if own.max_deliveries == 0 && given.max_deliveries > 0 {
        spec.delivery.get_or_insert_default().max_deliveries = given.max_deliveries;
    }
    let is_other = |it: &&DeadLetter| it.queue.parse::<Address>().ok().as_ref() != Some(address);
    if let (None, Some(dead)) = (
        &own.dead_letter,
        (given.dead_letter.as_ref()).filter(|it| is_other(it) && !names_no_target(it)),
    ) {
        spec.dead_letter = Some(dead.clone());
    }
    // The policy's author may publish only at its target.
    if let (Some(dead), Some(offered)) = (&spec.dead_letter, &given.dead_letter)
        && ((dead.topic == offered.topic && dead.by_subject == offered.by_subject)
            || is_only_subject(offered))
    {
        add_subject(spec, flavour, given);
    }
    if let (Some(dead), Some(offered)) = (&mut spec.dead_letter, &given.dead_letter)
        && !dead.topic.is_empty()
    {
        dead.drop_if_missing = dead.drop_if_missing.or(offered.drop_if_missing);
    }
    let rules = spec.rules.get_or_insert_default();
    rules.bury_expired |= given.bury_expired;
    let is_fixed = rules.ordering() == Ordering::Key
        || (flavour == QueueFlavour::Shared && given.overflow() == Overflow::Reject);
    if !is_fixed {
        rules.overflow = own.overflow.or(given.overflow).unwrap_or(rules.overflow);
    }
    if flavour == QueueFlavour::Quorum && given.overflow == Some(i32::from(Overflow::Reject)) {
        rules.set_overflow(Overflow::Reject);
    }
    // RabbitMQ sends all that expires or is displaced to the target of dead letters.
    if flavour.is_amqp() && spec.dead_letter.as_ref().is_some_and(|it| !it.drop) {
        rules.bury_expired = true;
        if rules.overflow() == Overflow::DropOldest {
            rules.set_overflow(Overflow::DeadLetter);
        }
    }
    apply_limits(spec, flavour, given);
}

/// RabbitMQ takes the routing key of dead letters by itself, apart from their exchange.
pub(super) fn add_subject(spec: &mut QueueSpec, flavour: QueueFlavour, given: &PolicySettings) {
    if let (Some(dead), Some(offered)) = (&mut spec.dead_letter, &given.dead_letter)
        && flavour.is_amqp()
        && dead.subject.is_none()
        && (dead.by_subject || !dead.topic.is_empty())
    {
        dead.subject.clone_from(&offered.subject);
    }
}

/// True if the setting names no place for dead letters, and so must not replace a queue's own.
fn names_no_target(it: &DeadLetter) -> bool {
    let has_limits = it.limits.unwrap_or_default() != Default::default();
    let has_target = it.by_subject || !it.queue.is_empty() || !it.topic.is_empty();
    (it.drop_if_missing.is_some() || it.subject.is_some()) && !(has_target || has_limits || it.drop)
}

/// True for a routing key without an exchange, which is for the queues that name their own.
pub(super) fn is_only_subject(it: &DeadLetter) -> bool {
    it.subject.is_some() && names_no_target(it)
}

/// Lowers each limit of a declaration to that of a policy.
pub(super) fn apply_limits(spec: &mut QueueSpec, flavour: QueueFlavour, given: &PolicySettings) {
    let limits = spec.limits.get_or_insert_default();
    limits.max_messages = lower(limits.max_messages, given.max_messages);
    limits.max_bytes = lower(limits.max_bytes, given.max_bytes);
    let delivery = spec.delivery.get_or_insert_default();
    delivery.max_deliveries = lower(delivery.max_deliveries, given.max_deliveries);
    let rules = spec.rules.get_or_insert_default();
    rules.ttl = shorter(rules.ttl, given.ttl);
    rules.exclude_in_flight |= flavour.is_amqp() && (given.max_messages > 0 || given.max_bytes > 0);
    spec.consumer_timeout = shorter(spec.consumer_timeout, given.consumer_timeout);
    if flavour != QueueFlavour::Shared && !spec.takes_policies {
        spec.unused_ttl = shorter(spec.unused_ttl, given.unused_ttl);
    }
}

/// Takes the limits that a policy sets out of the fields that a client asks for.
pub(super) fn waive(asked: &mut QueueSpec, given: &PolicySettings) {
    if let Some(rules) = asked.rules.as_mut().filter(|_| given.ttl.is_some()) {
        rules.ttl = None;
    }
    if let Some(limits) = asked.limits.as_mut().filter(|_| given.max_messages > 0) {
        limits.max_messages = 0;
    }
    if let Some(limits) = asked.limits.as_mut().filter(|_| given.max_bytes > 0) {
        limits.max_bytes = 0;
    }
    if let Some(delivery) = asked.delivery.as_mut().filter(|_| given.max_deliveries > 0) {
        delivery.max_deliveries = 0;
    }
}

/// The lower of two limits, where 0 stands for none.
pub(super) fn lower<T: Default + Ord>(one: T, other: T) -> T {
    let set = [one, other].into_iter().filter(|it| *it != T::default());
    set.min().unwrap_or_default()
}

pub(super) fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter()
        .chain(other)
        .min_by_key(|it| (it.seconds, it.nanos))
}
