//! The queue policies of resources and topology files. The catalogue's leader brings them to the
//! queues.

use std::collections::BTreeMap;

use millrace_cluster::{CheckedPolicy, Cluster, argument};
use millrace_engine::catalogue::{PolicyChange, PolicyOwner, Topology};
use millrace_grpc::status;
use millrace_node::Broker;
use millrace_proto::v1;
use millrace_proto::v1::policies_server::Policies;
use millrace_types::{NAME_BYTES_MAX, Refusal};
use prost::Message as _;
use tonic::{Request, Response, Status};

/// Implements `Policies` on the control port, for the operator.
#[derive(Clone, Debug)]
pub(crate) struct ResourcePolicies {
    pub(crate) cluster: Cluster,
    pub(crate) broker: Broker,
}

millrace_grpc::serve! {
    impl Policies for ResourcePolicies {
        fn list(v1::ListPoliciesRequest) -> v1::ListPoliciesResponse;
        fn put(v1::PutPolicyRequest) -> v1::PolicyOutcome;
        fn delete(v1::DeletePolicyRequest) -> v1::PolicyOutcome;
    }
}

impl ResourcePolicies {
    async fn list(
        &self,
        request: Request<v1::ListPoliciesRequest>,
    ) -> Result<Response<v1::ListPoliciesResponse>, Status> {
        let namespace = request.into_inner().namespace;
        let policies = self
            .cluster
            .policies(None, &namespace)
            .await
            .map_err(status)?;
        Ok(Response::new(v1::ListPoliciesResponse { policies }))
    }

    async fn put(
        &self,
        request: Request<v1::PutPolicyRequest>,
    ) -> Result<Response<v1::PolicyOutcome>, Status> {
        let v1::PutPolicyRequest {
            policy,
            dry_run: false,
        } = request.into_inner()
        else {
            return Err(no_dry_run());
        };
        let policy = CheckedPolicy::new(policy.unwrap_or_default()).map_err(status)?;
        let mut reply = self.store(policy.change(PolicyOwner::Resource)).await?;
        let view = self.broker.catalogue().borrow().clone();
        reply.get_mut().skipped = policy.skipped(view.topology().map_err(status)?);
        Ok(reply)
    }

    async fn delete(
        &self,
        request: Request<v1::DeletePolicyRequest>,
    ) -> Result<Response<v1::PolicyOutcome>, Status> {
        let v1::DeletePolicyRequest {
            namespace,
            name,
            dry_run: false,
        } = request.into_inner()
        else {
            return Err(no_dry_run());
        };
        argument::length("namespace", &namespace, NAME_BYTES_MAX).map_err(status)?;
        argument::length("name", &name, NAME_BYTES_MAX).map_err(status)?;
        self.store(PolicyChange::removal(
            &namespace,
            &name,
            PolicyOwner::Resource,
        ))
        .await
    }
}

impl ResourcePolicies {
    async fn store(&self, change: PolicyChange) -> Result<Response<v1::PolicyOutcome>, Status> {
        let view = self.broker.catalogue().borrow().clone();
        let known = view
            .topology()
            .map_err(status)?
            .policies()
            .get(&change.namespace);
        let existed = known.is_some_and(|it| it.by_name.contains_key(&change.name));
        self.broker.change_policy(change).await.map_err(status)?;
        Ok(Response::new(v1::PolicyOutcome {
            existed,
            pending: true,
            ..v1::PolicyOutcome::default()
        }))
    }
}

/// Logs what the changed policies of a file match and leave alone.
pub(crate) fn warn_about_skipped(broker: &Broker, changes: &[PolicyChange]) {
    let view = broker.catalogue().borrow().clone();
    for change in changes {
        if let Some(Ok(given)) = change.wire.clone().map(v1::QueuePolicy::decode)
            && let (Ok(policy), Ok(topology)) = (CheckedPolicy::new(given), view.topology())
        {
            for what in policy.skipped(topology) {
                let (namespace, name) = (&change.namespace, &change.name);
                tracing::warn!(%namespace, %name, %what, "a policy skips objects");
            }
        }
    }
}

fn no_dry_run() -> Status {
    status(argument::invalid("dry_run", "is served on the client port"))
}

/// The changes after which the catalogue has the policies of a file. Removals come last, so that
/// the queues of a renamed policy are never without one.
pub(crate) fn changes_for_file(
    topology: &Topology,
    wanted: Vec<v1::QueuePolicy>,
) -> Result<Vec<PolicyChange>, Refusal> {
    let (mut stored, mut changes) = (BTreeMap::new(), Vec::new());
    for (namespace, policies) in topology.policies() {
        let ours = policies
            .by_name
            .iter()
            .filter(|(_, it)| it.0 != PolicyOwner::Client);
        stored.extend(ours.map(|(name, it)| ((namespace.clone(), name.clone()), &it.1)));
    }
    for policy in wanted {
        let old = stored.remove(&(policy.namespace.clone(), policy.name.clone()));
        let change = CheckedPolicy::new(policy)?.change(PolicyOwner::File);
        if old != change.wire.as_ref() {
            changes.push(change);
        }
    }
    let gone = stored.keys();
    changes.extend(gone.map(|(home, name)| PolicyChange::removal(home, name, PolicyOwner::File)));
    Ok(changes)
}
