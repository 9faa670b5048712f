//! Checks a policy, whoever owns it. Its settings pass the checks of a queue's declaration.

use bytes::Bytes;
use millrace_access::NamePattern;
use millrace_engine::catalogue::{Declared, PolicyChange, PolicyOwner};
use millrace_proto::v1::queue_policy::Target;
use millrace_proto::v1::{self, topology_object::Spec};
use millrace_types::{Address, NAME_BYTES_MAX, Refusal};
use prost::Message as _;

use super::merge::{self, QueueFlavour};
use crate::base::argument::{invalid, length};
use crate::base::topology;

const PATTERN_BYTES_MAX: usize = 1024;
const CLIENT_DATA_BYTES_MAX: usize = 2048;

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

    /// `target` is the narrowest one that covers the object.
    pub(super) fn matches(&self, target: Target, name: &str) -> bool {
        let own = self.given.apply_to();
        (own == target || (own == Target::Queues && target.is_for_queues()))
            && self.pattern.matches(name)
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
    if let Some(it) = &given.ceilings {
        if it.bury_expired || it.overflow.is_some() || it.dead_letter.is_some() {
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
    let by_subject = settings
        .dead_letter
        .as_ref()
        .is_some_and(|it| it.by_subject);
    let namespace = match given.namespace.as_str() {
        own if by_subject => own,
        "a" => "b",
        _ => "a",
    };
    let address = topology::declarable(&format!("queue/{namespace}/any"))?;
    let mut spec = v1::QueueSpec {
        alerts: given.alerts.clone(),
        dead_letter: settings.dead_letter.clone(),
        ..v1::QueueSpec::default()
    };
    merge::apply_defaults(&mut spec, &address, QueueFlavour::Native, settings);
    let object = v1::TopologyObject {
        spec: Some(Spec::Queue(spec)),
        ..v1::TopologyObject::default()
    };
    topology::checked(&address, &topology::defaults::complete(&address, &object)?)
}
