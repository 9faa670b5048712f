//! Checks a policy, whoever owns it. Its settings pass the checks of a queue's declaration.

use std::time::Duration;

use bytes::Bytes;
use millrace_access::NamePattern;
use millrace_engine::catalogue::{Declared, PolicyChange, PolicyOwner};
use millrace_proto::v1::queue_policy::Target;
use millrace_proto::v1::{self, AmqpType, topology_object::Spec};
use millrace_types::rabbitmq::{EXCHANGE_SUFFIX, STREAM_SUFFIX};
use millrace_types::{Address, NAME_BYTES_MAX, Refusal};
use prost::Message as _;

use super::merge::{self, QueueFlavour};
use crate::base::argument::{invalid, length, millis};
use crate::base::topology;

const PATTERN_BYTES_MAX: usize = 1024;
const CLIENT_DATA_BYTES_MAX: usize = 2048;

const AGE_MAX: Duration = Duration::from_secs(87_600 * 3_600);

/// The policies that reach an object, if they match its name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach {
    /// The narrowest `apply_to` that covers the object.
    pub(super) target: Option<Target>,
    /// Its type for the policies that have `amqp_types`.
    pub(super) amqp: Option<AmqpType>,
}

/// A valid policy with its compiled pattern.
#[derive(Debug)]
pub struct CheckedPolicy {
    pub(super) given: v1::QueuePolicy,
    pub(super) wire: Bytes,
    pub(super) pattern: NamePattern,
    /// A queue that has nothing but the defaults and the alerts.
    pub(super) sample: Declared,
}

impl CheckedPolicy {
    /// `None` for a stored policy that this broker cannot use.
    pub(super) fn decode(wire: Bytes) -> Option<Self> {
        Self::new(v1::QueuePolicy::decode(wire).ok()?).ok()
    }

    /// Checks all that does not depend on the cluster's state.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the field.
    pub fn new(mut given: v1::QueuePolicy) -> Result<Self, Refusal> {
        check_name(&given.namespace, &given.name)?;
        given.declared_by = 0;
        let (pattern, sample) = check(&given).map_err(|mut refusal| {
            let (namespace, name) = (&given.namespace, &given.name);
            refusal.message = format!(
                "policy {namespace}/{name} is not applied: {}",
                refusal.message
            );
            refusal
        })?;
        let wire = given.encode_to_vec().into();
        Ok(Self {
            given,
            wire,
            pattern,
            sample,
        })
    }

    /// The change that stores the policy.
    #[must_use]
    pub fn change(&self, owner: PolicyOwner) -> PolicyChange {
        let wire = Some(self.wire.clone());
        PolicyChange {
            wire,
            ..PolicyChange::removal(&self.given.namespace, &self.given.name, owner)
        }
    }

    pub(super) fn matches(&self, reach: Reach, name: &str) -> bool {
        let own = self.given.apply_to();
        let covers = |it: Target| own == it || (own == Target::Queues && it.is_for_queues());
        let is_reached = match self.given.amqp_types.is_empty() {
            true => reach.target.is_some_and(covers),
            false => reach.amqp.is_some_and(|it| self.has_type(it)),
        };
        is_reached && self.pattern.matches(name)
    }

    pub(super) fn has_type(&self, kind: AmqpType) -> bool {
        self.given.amqp_types.contains(&i32::from(kind))
    }

    pub(super) fn is_for_queues(&self) -> bool {
        match self.given.amqp_types.is_empty() {
            true => self.given.apply_to().is_for_queues(),
            false => self.has_type(AmqpType::Classic) || self.has_type(AmqpType::Quorum),
        }
    }

    /// Addresses that cover all queues and topics that the policy can match.
    pub(super) fn scopes(&self) -> Vec<Address> {
        let (namespace, name) = (self.given.namespace.clone(), self.pattern.scope());
        let topic = |suffix: &str| Address::Topic {
            namespace: namespace.clone(),
            name: format!("{name}{}", if name.ends_with('*') { "" } else { suffix }),
        };
        let mut all =
            Vec::from_iter((self.given.apply_to() == Target::Exchanges).then(|| topic("")));
        for (kind, suffix) in [
            (AmqpType::Stream, STREAM_SUFFIX),
            (AmqpType::Exchange, EXCHANGE_SUFFIX),
        ] {
            if self.has_type(kind) {
                all.extend([topic(""), topic(suffix)]);
            }
        }
        if self.is_for_queues() || self.given.default_queue_type != 0 {
            all.push(Address::Queue { namespace, name });
        }
        all.sort();
        all.dedup();
        all
    }
}

pub(super) fn check_name(namespace: &str, name: &str) -> Result<(), Refusal> {
    let address = format!("topic/{namespace}/any").parse::<Address>();
    if !address.is_ok_and(|it| it.namespace() == namespace) {
        return Err(invalid("namespace", "needs 1 to 63 characters [a-z0-9-]"));
    }
    if name.is_empty() || name.contains(char::is_control) {
        return Err(invalid("name", "is empty or has a control character"));
    }
    length("name", name, NAME_BYTES_MAX)
}

fn check(given: &v1::QueuePolicy) -> Result<(NamePattern, Declared), Refusal> {
    length("pattern", &given.pattern, PATTERN_BYTES_MAX)?;
    length("client_data", &given.client_data, CLIENT_DATA_BYTES_MAX)?;
    let pattern = NamePattern::new(&given.pattern).map_err(|why| invalid("pattern", why))?;
    match Target::try_from(given.apply_to) {
        Err(_) => return Err(invalid("apply_to", "is not known")),
        Ok(Target::Groups) if given.defaults.is_some() || given.ceilings.is_some() => {
            return Err(invalid("apply_to", "is GROUPS, which take only alerts"));
        }
        Ok(Target::Exchanges) => check_for_exchanges(given)?,
        Ok(_) => {}
    }
    check_for_rabbitmq(given)?;
    if let Some(it) = &given.ceilings {
        if it.bury_expired
            || it.overflow.is_some()
            || it.dead_letter.is_some()
            || !it.alternate.is_empty()
        {
            return Err(invalid("ceilings", "are limits only"));
        }
        sample(given, it)?;
    }
    let sample = sample(given, &given.defaults.clone().unwrap_or_default())?;
    let references = sample.spec.references(&[]);
    if references
        .iter()
        .any(|it| it.address().namespace() != given.namespace)
    {
        return Err(invalid("defaults.dead_letter", "is in another namespace"));
    }
    Ok((pattern, sample))
}

fn check_for_rabbitmq(given: &v1::QueuePolicy) -> Result<(), Refusal> {
    let types = AmqpType::Classic as i32..=AmqpType::Exchange as i32;
    if given.amqp_types.len() > 4 || !given.amqp_types.iter().all(|it| types.contains(it)) {
        return Err(invalid("amqp_types", "are not known"));
    }
    if !(0..=AmqpType::Stream as i32).contains(&given.default_queue_type) {
        return Err(invalid("default_queue_type", "is no type of a queue"));
    }
    let is_typed = !given.amqp_types.is_empty() || given.default_queue_type != 0;
    if is_typed && given.apply_to() != Target::Queues {
        return Err(invalid(
            "apply_to",
            "goes without amqp_types and default_queue_type",
        ));
    }
    for it in given.defaults.iter().chain(&given.ceilings) {
        let has_subject = it.dead_letter.as_ref().is_some_and(merge::is_only_subject);
        if given.amqp_types.is_empty()
            && (it.max_age.is_some() || !it.alternate.is_empty() || has_subject)
        {
            let text = "are needed for max_age, alternate, and a subject without a target";
            return Err(invalid("amqp_types", text));
        }
        if let Some(age) = &it.max_age
            && millis("max_age", age, AGE_MAX)? == 0
        {
            return Err(invalid("max_age", "is 0"));
        }
        let is_own = |it: Address| !it.is_queue() && it.namespace() == given.namespace;
        if !it.alternate.is_empty() && !it.alternate.parse().is_ok_and(is_own) {
            return Err(invalid("alternate", "is no topic of this namespace"));
        }
    }
    Ok(())
}

/// An exchange has no other health status that a policy could change.
fn check_for_exchanges(given: &v1::QueuePolicy) -> Result<(), Refusal> {
    let mut others = given.alerts.clone().unwrap_or_default();
    (others.disabled).retain(|it| *it != i32::from(v1::verdict::Kind::Dropping));
    if given.defaults.is_some() || given.ceilings.is_some() || others != v1::QueueAlerts::default()
    {
        let text = "is EXCHANGES, which take only alerts that disable DROPPING";
        return Err(invalid("apply_to", text));
    }
    Ok(())
}

fn sample(given: &v1::QueuePolicy, settings: &v1::PolicySettings) -> Result<Declared, Refusal> {
    // The namespace is another one, so that no valid target of dead letters is this queue itself.
    let mut dead_letter = settings.dead_letter.clone();
    // A subject alone can lead to the queue of that name.
    if let Some(it) = dead_letter.as_mut().filter(|it| merge::is_only_subject(it)) {
        it.by_subject = true;
    }
    let by_subject = dead_letter.as_ref().is_some_and(|it| it.by_subject);
    let namespace = match given.namespace.as_str() {
        own if by_subject => own,
        "a" => "b",
        _ => "a",
    };
    let address = topology::declarable(&format!("queue/{namespace}/any"))?;
    let mut spec = v1::QueueSpec {
        alerts: given.alerts.clone(),
        dead_letter,
        ..v1::QueueSpec::default()
    };
    merge::apply_defaults(&mut spec, &address, QueueFlavour::Native, settings);
    let object = v1::TopologyObject {
        spec: Some(Spec::Queue(spec)),
        ..v1::TopologyObject::default()
    };
    topology::checked(&address, &topology::defaults::complete(&address, &object)?)
}
