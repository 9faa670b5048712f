//! Writes the calls of the control port to the audit log, and delays the refusal of a wrong token.
//! The services themselves refuse it.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use millrace_access::{Access, ControlCall, Source, Unproven};
use tonic::transport::server::TcpConnectInfo;

use crate::token::Guard;

/// The calls that change the cluster, by the last part of their path.
const CHANGES: [&str; 16] = [
    "ApplyTopology",
    "DrainNode",
    "UndrainNode",
    "CordonNode",
    "UncordonNode",
    "ForgetNode",
    "TransferLeader",
    "MoveReplica",
    "SetReplication",
    "SetShards",
    "Install",
    "RequireEncryption",
    "Bootstrap",
    "Recover",
    "BeginEmpty",
    "Restore",
];

/// The calls of other services that act, and their names in the log.
const NAMED_CHANGES: [(&str, &str); 12] = [
    ("/millrace.v1.Policies/Put", "PutPolicy"),
    ("/millrace.v1.Policies/Delete", "DeletePolicy"),
    ("/millrace.v1.Backups/Start", "StartBackup"),
    ("/millrace.v1.Backups/CheckBucket", "CheckBucket"),
    ("/millrace.v1.Backups/Cancel", "CancelBackup"),
    ("/millrace.v1.Backups/Resume", "ResumeCluster"),
    ("/millrace.v1.Links/Create", "CreateLink"),
    ("/millrace.v1.Links/Delete", "DeleteLink"),
    ("/millrace.v1.Links/Promote", "PromoteLink"),
    ("/millrace.v1.Links/Discard", "DiscardLink"),
    ("/millrace.v1.Links/Reclaim", "ReclaimLink"),
    ("/millrace.v1.Links/Restore", "RestoreCopy"),
];

/// What the layer needs.
#[derive(Clone)]
pub(crate) struct ControlAudit {
    pub(crate) access: Access,
    pub(crate) guard: Arc<Guard>,
}

/// The layer in front of the services of the control port.
pub(crate) async fn record(
    State(audit): State<ControlAudit>,
    request: Request,
    next: Next,
) -> Response {
    let ControlAudit { access, guard } = &audit;
    let connection = request.extensions().get::<TcpConnectInfo>();
    let source = Source {
        address: connection.and_then(TcpConnectInfo::remote_addr),
        ..Source::default()
    };
    let authorization = request.headers().get("authorization");
    let authorization = authorization.map(|value| value.as_bytes());
    let now = Instant::now();
    match (guard.check(authorization), authorization) {
        (Ok(()), _) => {
            let change = change(request.uri().path());
            let call = change.map_or(ControlCall::Routine, ControlCall::Change);
            // Without a token, routine calls prove nothing about anybody.
            if guard.has_token() || change.is_some() {
                access.note_control_call(call, source, now);
            }
        }
        (Err(_), None) => access.note_control_refusal(Unproven::Missing, source, now),
        (Err(_), Some(_)) => {
            access.note_control_refusal(Unproven::Unknown, source, now);
            tokio::time::sleep(access.delay_refusal(source, now)).await;
        }
    }
    next.run(request).await
}

/// The name of a call in the log; `None` for a routine call.
fn change(path: &str) -> Option<&str> {
    let named = NAMED_CHANGES.iter().find(|(known, _)| *known == path);
    let method = path.rsplit('/').next().filter(|it| CHANGES.contains(it));
    named.map(|(_, name)| *name).or(method)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_changes_and_a_status_is_not() {
        assert_eq!(change("/millrace.v1.Backups/Start"), Some("StartBackup"));
        assert_eq!(change("/millrace.v1.Cluster/DrainNode"), Some("DrainNode"));
        assert_eq!(change("/millrace.v1.Backups/Status"), None);
    }
}
