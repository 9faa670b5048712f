//! What links have made of a queue or topic, and which changes it therefore refuses.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use millrace_types::{Address, ErrorCode, LogId, Refusal, Wall};
use serde::{Deserialize, Serialize};

/// The role of an object, or of one of its logs. The default is that of an ordinary one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRole {
    /// Where the messages come from, or came from until a promotion.
    pub source: Option<MirrorSource>,
    /// Set if another cluster is taking the object over, or has. Never set for a mirror.
    pub demoted: Option<Demoted>,
}

/// The object of another cluster that a mirror copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSource {
    /// Name of the link, which may have been deleted.
    pub link: String,
    /// Id of the other cluster.
    pub cluster: String,
    /// Commands with another epoch are refused.
    pub epoch: u64,
    /// The source's logs, as in `SourceObject::logs`. The role of a log has at most one.
    pub logs: Vec<LogId>,
    /// When the object became a mirror, or was promoted.
    pub since: Wall,
    /// `None` while the object is a mirror.
    pub promoted: Option<Promotion>,
}

/// How a mirror becomes writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Promotion {
    /// The source has stopped, and everything has arrived. Offsets go on without a hole.
    Planned,
    /// The source may have more. Offsets jump beyond all that it can have given.
    Forced,
}

/// The state of a source in a planned promotion, and after it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demoted {
    /// Id of the cluster that takes over.
    pub to: String,
    /// How much has stopped.
    pub stage: Demotion,
}

/// The steps in which a source stops. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Demotion {
    /// Queues deliver and expire nothing. Workers can still settle and publish.
    Draining,
    /// Leases end, and clients change nothing. Messages that the broker moves still arrive.
    Sealed,
    /// Nothing arrives, and bindings rest.
    Stopped,
}

impl LinkRole {
    /// The source, unless the object is promoted.
    #[must_use]
    pub fn mirror(&self) -> Option<&MirrorSource> {
        self.source.as_ref().filter(|it| it.promoted.is_none())
    }

    /// True if at least this much has stopped. A mirror counts as `Demotion::Stopped`.
    #[must_use]
    pub fn has_reached(&self, stage: Demotion) -> bool {
        self.mirror().is_some() || self.demoted.as_ref().is_some_and(|it| it.stage >= stage)
    }

    /// Checks that clients may add and remove messages.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, with the `reason` `mirror` or `demoted`, and the other `cluster`.
    #[cold]
    pub fn check_writable(&self, address: &Address) -> Result<(), Refusal> {
        let (reason, cluster, text) = match (self.mirror(), &self.demoted) {
            (Some(MirrorSource { link, cluster, .. }), _) if link.is_empty() => {
                let text = "its source has deleted it, and `link restore` brings it back";
                let text = format!("{address} is read-only: {text}");
                let refusal = Refusal::new(ErrorCode::NotAllowed, text);
                return Err(refusal.with("reason", "mirror").with("cluster", cluster));
            }
            (Some(MirrorSource { link, cluster, .. }), _) => {
                let text = format!("link {link} copies it from cluster {cluster}");
                ("mirror", cluster, text)
            }
            (None, Some(Demoted { to, stage })) if *stage >= Demotion::Sealed => {
                ("demoted", to, format!("it is handed over to cluster {to}"))
            }
            (None, _) => return Ok(()),
        };
        let text = format!("{address} is read-only here: {text}; use that cluster");
        Err(Refusal::new(ErrorCode::NotAllowed, text)
            .with("address", address.to_string())
            .with("reason", reason)
            .with("cluster", cluster))
    }

    /// Checks that the broker may move messages in. If not, they wait as for a paused queue.
    #[cold]
    pub(crate) fn check_reachable(&self, address: &Address) -> Result<(), Refusal> {
        if !self.has_reached(Demotion::Stopped) {
            return Ok(());
        }
        let code = ErrorCode::Paused;
        self.check_writable(address)
            .map_err(|it| Refusal { code, ..it })
    }

    /// The role of the log at this index among those of the object.
    pub(crate) fn of_log(&self, index: usize) -> Self {
        let source = self.source.as_ref().map(|it| MirrorSource {
            link: it.link.clone(),
            cluster: it.cluster.clone(),
            logs: Vec::from_iter(it.logs.get(index).copied()),
            ..*it
        });
        let demoted = self.demoted.clone();
        Self { source, demoted }
    }
}
