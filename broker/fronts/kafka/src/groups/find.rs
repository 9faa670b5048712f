//! FindCoordinator: the coordinator of a group or transactional id is the leader of its shard.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{GroupName, transactional_id};
use millrace_types::{ErrorCode, Refusal};

use super::refused;
use crate::brokers::{BrokerEntry, Brokers};
use crate::call::Call;
use crate::errors::text;
use crate::reader::{Malformed, Reader};
use crate::transactions;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// The time that librdkafka gets to act on a Metadata response. If it loses its last connection
/// before that, it never returns to its bootstrap addresses again.
const METADATA_HANDLED: Duration = Duration::from_millis(300);
const NO_OTHER_KINDS: &str = "Millrace has coordinators for consumer groups and transactions only";

pub(crate) async fn find_coordinator(
    call: &Call,
    body: &mut Reader,
) -> Result<FindCoordinatorResponse, Malformed> {
    let (kind, keys) = match call.version {
        0 => (GROUP, vec![body.string()?]),
        1..=3 => {
            let key = body.string()?;
            (body.i8()?, vec![key])
        }
        _ => (body.i8()?, body.array(Reader::string)?),
    };
    let has_moved = kind == GROUP && call.cluster.has_handed_over();
    if has_moved && call.starting.searches_first(call) {
        tokio::time::sleep(METADATA_HANDLED).await;
    }
    if let [key] = &keys[..]
        && call.starting.searches_again(call, key)
    {
        if has_moved {
            tokio::time::sleep(METADATA_HANDLED).await;
            call.cluster.check_nothing_has_moved(&call.caller).ok();
        }
        // Before version 2.16, librdkafka keeps the address of a coordinator whose id is the same
        // in both clusters, unless it has once found none.
        if call.cluster.has_taken_over() && call.starting.may_find_none() {
            let error = ResponseError::CoordinatorNotAvailable.code();
            let none = FindCoordinatorResponse::default().with_error_code(error);
            return Ok(none.with_node_id(BrokerId(-1)).with_port(-1));
        }
    }
    let (brokers, mut found) = (call.brokers().await, Vec::new());
    for key in keys {
        let coordinator = match kind {
            GROUP | TRANSACTION => of_key(call, &brokers, kind, &key).await,
            _ => {
                call.count_unsupported(NO_OTHER_KINDS);
                let code = ResponseError::InvalidRequest.code();
                none(code, Some(NO_OTHER_KINDS.into()))
            }
        };
        found.push(coordinator.with_key(key));
    }
    let response = FindCoordinatorResponse::default();
    Ok(match found.pop_if(|_| call.version < 4) {
        Some(one) => response
            .with_error_code(one.error_code)
            .with_error_message(one.error_message)
            .with_node_id(one.node_id)
            .with_host(one.host)
            .with_port(one.port),
        None => response.with_coordinators(found),
    })
}

async fn of_key(
    call: &Call,
    brokers: &Result<Brokers, Refusal>,
    kind: i8,
    id: &str,
) -> Coordinator {
    match leader(call, brokers, kind, id).await {
        Ok(leader) => Coordinator::default()
            .with_error_message(None)
            .with_node_id(BrokerId(leader.id))
            .with_host(leader.host)
            .with_port(leader.port),
        Err(refusal) if kind == GROUP => none(refused(call, &refusal), text(&refusal)),
        Err(refusal) => none(transactions::refused(call, &refusal), text(&refusal)),
    }
}

async fn leader(
    call: &Call,
    brokers: &Result<Brokers, Refusal>,
    kind: i8,
    id: &str,
) -> Result<BrokerEntry, Refusal> {
    let (cluster, caller, namespace) = (&call.cluster, &call.caller, call.namespace());
    let shard = if kind == GROUP {
        let group = GroupName::new(namespace, id)?;
        cluster.locate_group(caller, &group).await?
    } else {
        let id = transactional_id(namespace, id)?;
        cluster.locate_transaction(caller, &id).await?
    };
    let leader = brokers.as_ref().ok().and_then(|it| it.leader_of(shard));
    leader.cloned().ok_or_else(|| {
        let text = format!("{namespace}/{id} has no coordinator at the moment");
        Refusal::new(ErrorCode::ShardUnavailable, text)
    })
}

fn none(code: i16, text: Option<StrBytes>) -> Coordinator {
    Coordinator::default()
        .with_error_code(code)
        .with_error_message(text)
        .with_node_id(BrokerId(-1))
        .with_port(-1)
}
