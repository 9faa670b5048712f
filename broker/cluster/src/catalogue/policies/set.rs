//! Decides what the policies of one namespace make of a queue, topic or group. Pure.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::catalogue::{CopiedPolicies, DeclaredSpec, NamespacePolicies, Topology};
use millrace_engine::shared_subscription::GROUP_UNUSED_MS;
use millrace_proto::v1::setting_source::Kind;
use millrace_proto::v1::{self, AmqpType, topology_object::Spec};
use millrace_types::{Address, Refusal};
use prost::Message as _;

use super::checked::{CheckedPolicy, Reach};
use super::merge::{self, QueueFlavour};
use super::topics;
use crate::base::topology::{self, defaults::unreadable};
use crate::catalogue::memory_queue::home_of;

/// The policies of a namespace, with the highest priority first.
#[derive(Debug, Default)]
pub(crate) struct PolicySet {
    pub(super) revision: u64,
    ranked: Vec<Arc<CheckedPolicy>>,
    /// For each of `Topology::copied_policies`, the policies of the objects that it governs.
    pub(super) for_copies: Vec<Arc<Self>>,
    /// The last of these whose link is promoted.
    promoted: Option<Arc<Self>>,
}

impl PolicySet {
    /// Compiles the policies that `before` does not have.
    pub(super) fn new(stored: &NamespacePolicies, before: &Self) -> Result<Self, Refusal> {
        let mut ranked = Vec::new();
        for (name, (_, wire)) in &stored.by_name {
            ranked.push(match before.named(name).filter(|it| it.wire == *wire) {
                Some(known) => Arc::clone(known),
                None => {
                    let given = v1::QueuePolicy::decode(wire.clone()).map_err(unreadable)?;
                    Arc::new(CheckedPolicy::new(given)?)
                }
            });
        }
        ranked.sort_by_key(|it| Reverse(it.given.priority));
        let revision = stored.revision;
        Ok(Self {
            revision,
            ranked,
            ..Self::default()
        })
    }

    /// As `new`, with the policies that links have copied. One that cannot be read is left out, so
    /// that another cluster cannot disable those of this one.
    pub(super) fn with_copies(
        stored: &NamespacePolicies,
        copies: &[Arc<CopiedPolicies>],
        before: &Self,
    ) -> Result<Self, Refusal> {
        let mut own = Self::new(stored, before)?;
        for (index, copied) in copies.iter().enumerate() {
            let before = before.for_copies.get(index);
            let mut ranked = Vec::new();
            for (name, (_, wire)) in copied.over(stored).by_name {
                let known = before.and_then(|it| it.named(&name)).or(own.named(&name));
                let known = known.filter(|it| it.wire == wire).cloned();
                ranked.extend(known.or_else(|| CheckedPolicy::decode(wire).map(Arc::new)));
            }
            ranked.sort_by_key(|it| Reverse(it.given.priority));
            let set = Arc::new(Self {
                revision: own.revision,
                ranked,
                ..Self::default()
            });
            own.promoted = copied
                .is_promoted()
                .then(|| Arc::clone(&set))
                .or(own.promoted);
            own.for_copies.push(set);
        }
        Ok(own)
    }

    /// The policies that govern an address.
    pub(super) fn of(&self, topology: &Topology, address: &Address) -> &Self {
        let copied = topology.copied_policies_of(address);
        copied
            .and_then(|it| self.for_copies.get(it))
            .map_or(self, |it| &**it)
    }

    /// Groups have only alerts from policies, so after a promotion all get those of the source.
    pub(super) fn for_groups(self: Arc<Self>) -> Arc<Self> {
        self.promoted.clone().unwrap_or(self)
    }

    pub(super) fn named(&self, name: &str) -> Option<&Arc<CheckedPolicy>> {
        self.ranked.iter().find(|it| it.given.name == name)
    }

    pub(super) fn matching(&self, reach: Reach, name: &str) -> Vec<&v1::QueuePolicy> {
        let matching = self.ranked.iter().filter(|it| it.matches(reach, name));
        matching.map(|it| &it.given).collect()
    }

    pub(super) fn default_queue_type(&self, name: &str) -> Option<AmqpType> {
        let mut typed = self
            .ranked
            .iter()
            .filter(|it| it.given.default_queue_type != 0);
        let found = typed.find(|it| it.pattern.matches(name))?;
        Some(found.given.default_queue_type())
    }

    /// The settings that an object should have. `present` are those that it has.
    pub(super) fn settings(
        &self,
        address: &Address,
        wire: &Bytes,
        present: &DeclaredSpec,
    ) -> Result<DeclaredSpec, Refusal> {
        if !address.is_queue() {
            return Ok(topics::settings(self, address, wire, present));
        }
        let Some((mut spec, flavour)) = declaration(wire, present) else {
            return Ok(present.clone());
        };
        self.apply(address, flavour, &mut spec, |_, _, _| {});
        let mut queue = topology::queue(address, &spec)?;
        if flavour == QueueFlavour::Shared {
            queue.rules.unused_ttl_ms = Some(GROUP_UNUSED_MS);
        }
        Ok(DeclaredSpec::Queue(queue))
    }

    /// Like `settings`, with the source of each value; `None` if no policy matches.
    pub(super) fn explain(
        &self,
        address: &Address,
        wire: &Bytes,
        present: &DeclaredSpec,
    ) -> Option<v1::GovernedQueue> {
        let (mut spec, flavour) = declaration(wire, present)?;
        let chosen = merge::chosen(&spec, flavour).fields();
        let mut sources = sources_of(&spec, &[], Kind::Protocol, "");
        for source in &mut sources {
            if source.field.starts_with("alerts") || chosen.iter().any(|it| it.0 == source.field) {
                source.set_kind(Kind::Declaration);
            }
        }
        let mut applied = Vec::new();
        self.apply(address, flavour, &mut spec, |spec, kind, policy| {
            sources = sources_of(spec, &sources, kind, &policy.name);
            applied.push(policy);
        });
        Some(v1::GovernedQueue {
            policy: Some(*applied.first()?)
                .filter(|it| it.defaults.is_some())
                .cloned(),
            effective: Some(spec),
            sources,
        })
    }

    /// Applies the defaults, the ceilings and the alerts, and calls `step` after each policy.
    pub(super) fn apply<'a>(
        &'a self,
        address: &Address,
        flavour: QueueFlavour,
        spec: &mut v1::QueueSpec,
        mut step: impl FnMut(&v1::QueueSpec, Kind, &'a v1::QueuePolicy),
    ) {
        let matching = self.matching(reach(address, spec, flavour), address.name());
        let all = || matching.iter().copied();
        if let Some(kind) = spec.rabbitmq_type()
            && all().any(|it| !it.amqp_types.is_empty())
        {
            spec.set_amqp_type(kind);
        }
        if let Some((policy, given)) = all().find_map(|it| Some((it, it.defaults.as_ref()?))) {
            merge::apply_defaults(spec, address, flavour, given);
            if !policy.amqp_types.is_empty() && !policy.keeps_subject_to_target {
                merge::add_subject(spec, flavour, given);
            }
            step(spec, Kind::Policy, policy);
        }
        for (policy, given) in ceilings(&matching) {
            merge::apply_limits(spec, flavour, given);
            step(spec, Kind::Ceiling, policy);
        }
        if let (None, Some(policy)) = (&spec.alerts, all().find(|it| it.alerts.is_some())) {
            spec.alerts.clone_from(&policy.alerts);
            step(spec, Kind::Policy, policy);
        }
    }
}

/// The ceilings that hold: of RabbitMQ's operator policies, only the highest.
pub(super) fn ceilings<'a>(
    matching: &[&'a v1::QueuePolicy],
) -> Vec<(&'a v1::QueuePolicy, &'a v1::PolicySettings)> {
    let all = matching
        .iter()
        .filter_map(|it| Some((*it, it.ceilings.as_ref()?)));
    let (mut holding, typed): (Vec<_>, Vec<_>) = all.partition(|it| it.0.amqp_types.is_empty());
    holding.extend(typed.first().copied());
    holding
}

pub(super) fn reach(address: &Address, spec: &v1::QueueSpec, flavour: QueueFlavour) -> Reach {
    // Only RabbitMQ's policies reach its reply queues, which limits take out of the memory.
    let is_reply_queue = spec.owner.is_some() && home_of(address).is_some();
    Reach {
        target: (!is_reply_queue).then_some(flavour.target()),
        amqp: (spec.rabbitmq_type()).or(spec.takes_policies.then_some(AmqpType::Classic)),
    }
}

/// `None` for a queue of YAML that takes no policies, also if it is a promoted standby.
pub(super) fn declaration(
    wire: &Bytes,
    present: &DeclaredSpec,
) -> Option<(v1::QueueSpec, QueueFlavour)> {
    let object = v1::TopologyObject::decode(wire.clone()).ok()?;
    let spec = match object.spec? {
        Spec::Queue(spec) if object.uid.is_empty() || spec.takes_policies => spec,
        _ => return None,
    };
    let flavour = match present {
        DeclaredSpec::Queue(queue) if queue.rules.is_of_group() => QueueFlavour::Shared,
        _ => QueueFlavour::of(&spec),
    };
    Some((spec, flavour))
}

/// The values of a declaration. A value that is not in `before` gets this kind and policy.
fn sources_of(
    spec: &v1::QueueSpec,
    before: &[v1::SettingSource],
    kind: Kind,
    policy: &str,
) -> Vec<v1::SettingSource> {
    let fields = v1::PolicySettings::of(spec).fields().into_iter();
    let fields = fields.chain(spec.alerts.iter().flat_map(v1::QueueAlerts::fields));
    let source = |(field, value): (&str, String)| {
        let same = before
            .iter()
            .find(|it| it.field == field && it.value == value);
        same.cloned().unwrap_or_else(|| v1::SettingSource {
            field: field.to_owned(),
            value,
            kind: kind.into(),
            policy: policy.to_owned(),
        })
    };
    fields.map(source).collect()
}
