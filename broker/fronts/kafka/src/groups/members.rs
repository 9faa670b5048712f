//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup: the calls of a member.

use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{
    GroupFault, JoinGroup, JoinedMember, MemberCall, MemberClaim, MemberReply, NamedBytes,
    SyncGroup, draining,
};
use millrace_types::Refusal;

use super::{code, coordinated, owned, refused};
use crate::call::Call;
use crate::reader::{Malformed, Reader};

pub(crate) async fn join_group(
    call: &Call,
    body: &mut Reader,
) -> Result<JoinGroupResponse, Malformed> {
    let (id, session_ms) = (body.string()?, body.i32()?);
    let rebalance_ms = if call.version >= 1 { body.i32()? } else { 0 };
    // Without a rebalance timeout, the session timeout is both.
    let rebalance_ms = Some(rebalance_ms)
        .filter(|ms| *ms > 0)
        .unwrap_or(session_ms);
    let claim = claim(call, body, 0, 5)?;
    let claimed = claim.member.clone();
    let join = JoinGroup {
        claim,
        client: owned(call.client_id.clone()),
        host: call.link.address().ip().to_canonical().to_string(),
        session_ms: u32::try_from(session_ms).unwrap_or(0),
        rebalance_ms: u32::try_from(rebalance_ms).unwrap_or(0),
        protocol_type: owned(body.string()?),
        protocols: body.array(named_bytes)?,
        asks_for_id: call.version >= 4,
        can_skip_assignment: call.version >= 9,
    };
    let response = JoinGroupResponse::default();
    let joined = match waiting(call, &id, MemberCall::Join(join)).await {
        Ok(joined) => joined,
        Err(refusal) => {
            let member = refusal.metadata.get("member").cloned().unwrap_or(claimed);
            return Ok(response
                .with_error_code(refused(call, &refusal))
                .with_protocol_name((call.version < 7).then(StrBytes::default))
                .with_member_id(member.into()));
        }
    };
    let member = |member: JoinedMember| {
        JoinGroupResponseMember::default()
            .with_member_id(member.member.into())
            .with_group_instance_id(member.instance.map(StrBytes::from_string))
            .with_metadata(member.subscription)
    };
    Ok(response
        .with_generation_id(joined.generation.cast_signed())
        .with_protocol_type(Some(joined.protocol_type.into()))
        .with_protocol_name(Some(joined.protocol.into()))
        .with_leader(joined.leader.into())
        .with_skip_assignment(joined.skips_assignment)
        .with_member_id(joined.member.into())
        .with_members(joined.members.into_iter().map(member).collect()))
}

pub(crate) async fn sync_group(
    call: &Call,
    body: &mut Reader,
) -> Result<SyncGroupResponse, Malformed> {
    let (id, generation) = (body.string()?, body.i32()?);
    let mut sync = SyncGroup {
        claim: claim(call, body, generation, 3)?,
        ..SyncGroup::default()
    };
    if call.version >= 5 {
        sync.protocol_type = body.nullable_string()?.map(owned);
        sync.protocol = body.nullable_string()?.map(owned);
    }
    sync.assignments = body.array(named_bytes)?;
    let response = SyncGroupResponse::default();
    Ok(match waiting(call, &id, MemberCall::Sync(sync)).await {
        Ok(synced) => response
            .with_protocol_type(Some(synced.protocol_type.into()))
            .with_protocol_name(Some(synced.protocol.into()))
            .with_assignment(synced.assignment),
        Err(refusal) => response.with_error_code(refused(call, &refusal)),
    })
}

pub(crate) async fn heartbeat(
    call: &Call,
    body: &mut Reader,
) -> Result<HeartbeatResponse, Malformed> {
    let (id, generation) = (body.string()?, body.i32()?);
    let claim = claim(call, body, generation, 3)?;
    let heard = ask(call, &id, MemberCall::Heartbeat(claim)).await;
    Ok(HeartbeatResponse::default().with_error_code(code(call, &heard)))
}

pub(crate) async fn leave_group(
    call: &Call,
    body: &mut Reader,
) -> Result<LeaveGroupResponse, Malformed> {
    let (id, mut response) = (body.string()?, LeaveGroupResponse::default());
    if call.version < 3 {
        let left = ask(call, &id, MemberCall::Leave(claim(call, body, 0, 3)?)).await;
        return Ok(response.with_error_code(code(call, &left)));
    }
    let claims = body.array(|body| {
        let claim = claim(call, body, 0, 3)?;
        if call.version >= 5 {
            let _reason = body.nullable_string()?;
        }
        body.tags().map(|()| claim)
    })?;
    for claim in claims {
        let member = MemberResponse::default()
            .with_member_id(claim.member.clone().into())
            .with_group_instance_id(claim.instance.clone().map(StrBytes::from_string));
        let left = ask(call, &id, MemberCall::Leave(claim)).await;
        let code = code(call, &left);
        if left.is_err_and(|refusal| GroupFault::of(&refusal).is_none()) {
            return Ok(LeaveGroupResponse::default().with_error_code(code));
        }
        response.members.push(member.with_error_code(code));
    }
    Ok(response)
}

/// Reads a member id, and the instance id that follows it from the version `static_since` on.
pub(super) fn claim(
    call: &Call,
    body: &mut Reader,
    generation: i32,
    static_since: i16,
) -> Result<MemberClaim, Malformed> {
    Ok(MemberClaim {
        member: owned(body.string()?),
        instance: match call.version >= static_since {
            true => body
                .nullable_string()?
                .filter(|it| !it.is_empty())
                .map(owned),
            false => None,
        },
        generation: u32::try_from(generation).unwrap_or(0),
    })
}

fn named_bytes(body: &mut Reader) -> Result<NamedBytes, Malformed> {
    let name = owned(body.string()?);
    let bytes = body.nullable_bytes()?.unwrap_or_default();
    body.tags().map(|()| NamedBytes { name, bytes })
}

async fn ask(call: &Call, id: &str, asked: MemberCall) -> Result<MemberReply, Refusal> {
    let group = coordinated(call, id).await?;
    call.cluster.member_call(&call.caller, &group, asked).await
}

/// Like `ask`, for a call that must not hold up the drain of this node.
async fn waiting(call: &Call, id: &str, asked: MemberCall) -> Result<MemberReply, Refusal> {
    tokio::select! {
        biased;
        () = call.draining() => Err(draining()),
        reply = ask(call, id, asked) => reply,
    }
}
