//! The operations that this node executes for other nodes.

use bytes::Bytes;
use millrace_types::Refusal;

use crate::admin::autoscale::ProbeWork;
use crate::admin::groups::summaries::SummarizeGroups;
use crate::admin::groups::{DescribeGroup, ListGroups};
use crate::admin::overview::{
    FindActivities, RankObjects, ReportShards, ReportVitals, SelectObjects,
};
use crate::admin::redrive::{CancelRedrive, ChooseLetters, FindRedrives};
use crate::admin::refused_topics::NoteCreation;
use crate::admin::search::{CountCauses, ScanShard};
use crate::api::cluster::Cluster;
use crate::auth::browser::{
    FetchCookieKey, FetchProfile, KeepBrowserSession, SpendFormTicket, TakeLoginCode,
};
use crate::auth::connections::{ContestClientId, EndConnection, FindConnections, FindSentAway};
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::catalogue::memory_queue::{ListMemoryQueue, PublishToMemory};
use crate::catalogue::owner::FindEnded;
use crate::catalogue::usage::{LeaveQueue, UseQueue};
use crate::consume::groups::{CallCoordinator, FetchCursors, ForgetCursors};
use crate::consume::read::ReadUncommitted;
use crate::forward::operation::{Operation, OperationCall, serve};
use crate::publish::delay::PublishDelayed;
use crate::publish::repeating::PublishRound;

impl Cluster {
    /// Executes the call of another node, and returns the encoded reply. Only for callers that have
    /// shown the cluster's token at the peer port.
    ///
    /// # Errors
    /// The operation's refusal; `INVALID_ARGUMENT` if this node does not know the operation.
    #[crate::boxed]
    pub async fn serve_operation(
        &self,
        caller: &Caller,
        call: OperationCall,
    ) -> Result<Bytes, Refusal> {
        match call.name.as_str() {
            FetchCookieKey::NAME => serve::<FetchCookieKey>(self, caller, call).await,
            FetchProfile::NAME => serve::<FetchProfile>(self, caller, call).await,
            KeepBrowserSession::NAME => serve::<KeepBrowserSession>(self, caller, call).await,
            SpendFormTicket::NAME => serve::<SpendFormTicket>(self, caller, call).await,
            TakeLoginCode::NAME => serve::<TakeLoginCode>(self, caller, call).await,
            CallCoordinator::NAME => serve::<CallCoordinator>(self, caller, call).await,
            DescribeGroup::NAME => serve::<DescribeGroup>(self, caller, call).await,
            FetchCursors::NAME => serve::<FetchCursors>(self, caller, call).await,
            ForgetCursors::NAME => serve::<ForgetCursors>(self, caller, call).await,
            ReadUncommitted::NAME => serve::<ReadUncommitted>(self, caller, call).await,
            ListGroups::NAME => serve::<ListGroups>(self, caller, call).await,
            SummarizeGroups::NAME => serve::<SummarizeGroups>(self, caller, call).await,
            FindActivities::NAME => serve::<FindActivities>(self, caller, call).await,
            ReportShards::NAME => serve::<ReportShards>(self, caller, call).await,
            NoteCreation::NAME => serve::<NoteCreation>(self, caller, call).await,
            ReportVitals::NAME => serve::<ReportVitals>(self, caller, call).await,
            RankObjects::NAME => serve::<RankObjects>(self, caller, call).await,
            SelectObjects::NAME => serve::<SelectObjects>(self, caller, call).await,
            PublishRound::NAME => serve::<PublishRound>(self, caller, call).await,
            PublishDelayed::NAME => serve::<PublishDelayed>(self, caller, call).await,
            ProbeWork::NAME => serve::<ProbeWork>(self, caller, call).await,
            UseQueue::NAME => serve::<UseQueue>(self, caller, call).await,
            LeaveQueue::NAME => serve::<LeaveQueue>(self, caller, call).await,
            FindConnections::NAME => serve::<FindConnections>(self, caller, call).await,
            ContestClientId::NAME => serve::<ContestClientId>(self, caller, call).await,
            FindSentAway::NAME => serve::<FindSentAway>(self, caller, call).await,
            EndConnection::NAME => serve::<EndConnection>(self, caller, call).await,
            ListMemoryQueue::NAME => serve::<ListMemoryQueue>(self, caller, call).await,
            PublishToMemory::NAME => serve::<PublishToMemory>(self, caller, call).await,
            FindEnded::NAME => serve::<FindEnded>(self, caller, call).await,
            ScanShard::NAME => serve::<ScanShard>(self, caller, call).await,
            CountCauses::NAME => serve::<CountCauses>(self, caller, call).await,
            CancelRedrive::NAME => serve::<CancelRedrive>(self, caller, call).await,
            ChooseLetters::NAME => serve::<ChooseLetters>(self, caller, call).await,
            FindRedrives::NAME => serve::<FindRedrives>(self, caller, call).await,
            _ => Err(invalid("name", "is no operation that this node knows")),
        }
    }
}
