//! Asks a cluster for the contents of its queues and topics.

use std::time::Duration;

use millrace_client::{ClientOptions, Control, Error};
use millrace_proto::v1::Summary;
use millrace_proto::v1::list_request::Kind;
use millrace_proto::v1::summary::Stats;

use super::lags::GroupLags;
use crate::token::Token;

/// Time limit for a connection. A broker that does not accept within it counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for one page of a thousand queues, which the nodes read from memory.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Address and token of a broker that has answered. Remembered, so that asking again needs no call
/// to the API server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Door {
    /// URL of the broker's port.
    pub(crate) url: String,
    /// Token for the `authorization` header.
    pub(crate) token: Token,
}

impl Door {
    /// Lists all queues and topics with their figures, and the lag of groups if there are topics.
    ///
    /// # Errors
    /// When no broker answers, or its version does not offer the list on this port.
    pub(crate) async fn ask(&self) -> Result<(Vec<Summary>, GroupLags), Error> {
        let options = ClientOptions {
            // Only used if the URL begins with https.
            tls_authorities: Some(self.token.authorities().into()),
            tls_server_name: Some(self.token.server_name.to_owned()),
            connect_timeout: CONNECT_TIMEOUT,
            call_timeout: CALL_TIMEOUT,
            ..ClientOptions::new(&self.url)
        };
        let control = Control::connect(options, self.token.reveal())?;
        let admin = control.admin();
        let all = admin.list(Kind::Unspecified, "").await?;
        let has_topics = all
            .iter()
            .any(|it| matches!(it.stats, Some(Stats::Topic(_))));
        let groups = match has_topics {
            true => admin.group_lags().await.ok(),
            false => None,
        };
        Ok((all, GroupLags::of(groups)))
    }
}
