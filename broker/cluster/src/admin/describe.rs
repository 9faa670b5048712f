//! Describes queues and topics. Changes nothing.

pub(crate) mod encoded;

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use millrace_access::Verb;
use millrace_node::{Broker, Description};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::time::timeout;

use crate::admin::AdminLayer;
use crate::admin::health::ActivityDetail;
use crate::admin::overview::{Reporters, keep_inflows};
use crate::auth::authorize::{READING, VERBS};
use crate::base::caller::Caller;
use crate::base::wire;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

/// Time that a leader has for a description. Without a majority, no other node replaces a frozen
/// leader, so nothing else would end the wait.
const DESCRIBE_WITHIN: Duration = Duration::from_secs(3);
const RETRY_AFTER_MS: u64 = 1_000;

impl AdminLayer {
    /// Like [`Self::describe`], encoded, with the bindings of exchanges, and from feature level
    /// 4 on with the activity.
    ///
    /// # Errors
    /// As `describe`.
    #[crate::boxed]
    pub async fn describe_object(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<v1::DescribeResponse, Refusal> {
        let described = self.describe(caller, address).await?;
        let routes = self.exchange_bindings(caller, address).await?;
        let mut activity = None;
        // The first node adds the activity, since it knows the caller's other rights.
        if self.has_operations() && !caller.is_of_node() {
            let reporters = Reporters::new(self);
            let asked = reporters.activities(slice::from_ref(address), ActivityDetail::Full);
            let found = asked.await.remove(address);
            let mut shown = self.full_activity(&described.summary, found);
            let sources: BTreeSet<_> = shown.inflows.iter().map(|it| it.topic.clone()).collect();
            let hidden = self.hidden_topics(caller, sources).await;
            keep_inflows(&mut shown, |topic| !hidden.contains(topic));
            activity = Some(shown);
        }
        let mut described = encoded::description(described, routes)?;
        described.governed = self.governed(address);
        described.summary.get_or_insert_default().activity = activity;
        described.link_role = self.link_role(address);
        Ok(described)
    }

    fn link_role(&self, address: &Address) -> Option<v1::LinkRole> {
        let view = self.broker().catalogue().borrow().clone();
        let role = view.topology().ok()?.role(address)?;
        let (kind, link, other) = match role.mirror() {
            Some(it) => (v1::link_role::Kind::Mirror, it.link.clone(), &it.cluster),
            None => (
                v1::link_role::Kind::Demoted,
                String::new(),
                &role.demoted.as_ref()?.to,
            ),
        };
        Some(v1::LinkRole {
            kind: kind.into(),
            link,
            other_cluster: other.clone(),
        })
    }

    /// Describes one queue or topic in full. The leader of a queue describes it, because only the
    /// leader knows the consumers. A topic is described from the state of this node.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `SHARD_UNAVAILABLE`, `NOT_LEADER`.
    #[crate::boxed]
    pub async fn describe(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<Description, Refusal> {
        let rights = if address.is_queue() {
            &[Verb::Browse]
        } else {
            &READING[..]
        };
        let caller = &self.admit_by(caller, rights, address).await?;
        if !address.is_queue() {
            let mut described = self.broker().describe(address).await?;
            if described.wire.is_empty() {
                described.wire = crate::catalogue::exchanges::builtin_wire(address);
            }
            return Ok(described);
        }
        self.describe_queue(caller, address).await
    }

    /// Describes a queue for a caller with any right to it, who may only be shown its counts.
    ///
    /// # Errors
    /// As `describe`.
    #[crate::boxed]
    pub async fn describe_for_counts(
        &self,
        caller: &Caller,
        queue: &Address,
    ) -> Result<Description, Refusal> {
        let caller = &self.admit_by(caller, &VERBS, queue).await?;
        self.describe_queue(caller, queue).await
    }

    /// Describes a queue for a caller that was admitted.
    pub(crate) async fn describe_queue(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<Description, Refusal> {
        let shard = self.queue_shard(caller, address).await?;
        self.at_leader(caller, shard, Describe(address)).await
    }
}

struct Describe<'a>(&'a Address);

impl AtLeader for Describe<'_> {
    type Answer = Description;

    async fn here(&mut self, broker: &Broker) -> Result<Description, Refusal> {
        broker.describe(self.0).await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<Description, Refusal> {
        let request = v1::DescribeRequest {
            address: self.0.to_string(),
        };
        let mut admin = remote.admin();
        let call = admin.describe(remote.request(caller, request));
        let Ok(described) = timeout(DESCRIBE_WITHIN, remote.look(call)).await else {
            let text = format!("the leader of {} does not answer", self.0);
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, text);
            return Err(refusal.retry_after_millis(RETRY_AFTER_MS));
        };
        wire::description(self.0, described?)
    }
}
