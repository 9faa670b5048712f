//! Calls a broker's control port: reads its topology and sends pages of changes.
//!
//! Promises: a page that the broker refuses because of one object is split until only that object
//! is refused. All other changes are sent, if necessary in a later reconciliation. Does not decide
//! what is sent.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use millrace_client::{ClientOptions, Code, Control, Error};

use super::convert;
use super::delta::Page;
use super::report::{BrokerTopology, Refused};
use crate::brokers::facts::ClusterId;
use crate::reasons;
use crate::token::Token;

/// Time limit for a connection. A broker that does not accept within it counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for a call. A page of 1000 objects is one entry that a majority has to sync, and its
/// effects on each shard.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Upper bound of calls in one push. A cluster's largest topology takes 200 pages; the other calls
/// serve to find refused objects. If there are many of them, the next reconciliation continues.
pub(crate) const CALLS_MAX: usize = 300;
/// Reasons in a broker's refusals that lead to different actions here.
const REVISION_CONFLICT: &str = "REVISION_CONFLICT";
const WRONG_CLUSTER: &str = "WRONG_CLUSTER";
/// The cluster or a topic has reached a limit. Only the objects beyond it are refused.
const LIMIT_REACHED: &str = "LIMIT_REACHED";

/// The connection to a broker's control port.
#[derive(Debug)]
pub struct Exchange<'a> {
    control: Control,
    cluster_id: &'a ClusterId,
}

/// The topology of a broker, with its digest.
#[derive(Clone, Debug, PartialEq)]
pub struct Looked {
    /// What the broker reports.
    pub answer: BrokerTopology,
    /// SHA-256 of the encoded objects that the broker serves, in order of their addresses.
    pub digest: Vec<u8>,
}

/// Result of sending pages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pushed {
    /// Revision of the topology after the last page.
    pub revision: u64,
    /// Objects that the broker refused, by address.
    pub refused: BTreeMap<String, Refused>,
    /// Pages that were not sent because the push had used up its calls.
    pub unsent: VecDeque<Page>,
}

/// Why an exchange with a broker ended early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExchangeError {
    /// The broker does not answer, refuses the call or belongs to another cluster.
    #[error("{message}")]
    Unavailable {
        /// One of the constants in `reasons`.
        reason: &'static str,
        /// Text for the condition.
        message: String,
    },
    /// The topology has changed since it was read; the exchange has to start again.
    #[error("the topology changed in between")]
    Conflict,
    /// The broker reports an older topology than the cluster has, because it has not caught up.
    #[error("the broker shows revision {shown} of the topology and the cluster has {known}")]
    Behind {
        /// Revision that the broker reports.
        shown: u64,
        /// Highest revision that a broker of the cluster reported before.
        known: u64,
    },
}

impl<'a> Exchange<'a> {
    /// Prepares the connection; the first call opens it.
    ///
    /// # Errors
    /// When the token cannot be sent in a header.
    pub fn open(
        url: &str,
        token: &Token,
        cluster_id: &'a ClusterId,
    ) -> Result<Self, ExchangeError> {
        let options = ClientOptions {
            // Only used if the URL begins with https.
            tls_authorities: Some(token.authorities().into()),
            tls_server_name: Some(token.server_name.to_owned()),
            connect_timeout: CONNECT_TIMEOUT,
            call_timeout: CALL_TIMEOUT,
            ..ClientOptions::new(url)
        };
        let control = Control::connect(options, token.reveal()).map_err(failure)?;
        Ok(Self {
            control,
            cluster_id,
        })
    }

    /// Reads the topology of the broker. The broker omits the objects if they still match the
    /// fingerprint of `known`, from which they are then copied.
    ///
    /// # Errors
    /// When the broker does not answer or belongs to another cluster.
    pub async fn look(&self, known: Option<&BrokerTopology>) -> Result<Looked, ExchangeError> {
        let fingerprint = known.map_or(&[][..], |known| &known.fingerprint);
        let metadata = self.control.metadata_unless(fingerprint).await;
        let metadata = metadata.map_err(failure)?;
        if metadata.cluster_id != self.cluster_id.as_str() {
            let message = format!(
                "the broker belongs to cluster {:?}, not to {:?}",
                metadata.cluster_id,
                self.cluster_id.as_str()
            );
            return Err(ExchangeError::Unavailable {
                reason: reasons::WRONG_CLUSTER,
                message,
            });
        }
        let topology = metadata.topology.as_ref();
        let digest = topology.map(|topology| topology.digest.to_vec());
        let mut answer = convert::answer(metadata);
        if let Some(known) = known
            && !known.fingerprint.is_empty()
            && known.fingerprint == answer.fingerprint
        {
            answer.objects.clone_from(&known.objects);
        }
        Ok(Looked {
            digest: digest.unwrap_or_default(),
            answer,
        })
    }

    /// Sends pages one after the other, each based on the revision that the previous one produced.
    /// Makes at most [`CALLS_MAX`] calls.
    ///
    /// # Errors
    /// When the broker does not answer, or its topology has another revision than expected. Pages
    /// that were sent before remain applied.
    pub async fn push(
        &self,
        mut revision: u64,
        mut pages: VecDeque<Page>,
    ) -> Result<Pushed, ExchangeError> {
        let mut refused = BTreeMap::new();
        for _ in 0..CALLS_MAX {
            let Some(page) = pages.pop_front() else {
                break;
            };
            let request = page.request(self.cluster_id.as_str(), revision);
            match self.control.apply_topology(request).await {
                Ok(response) => revision = response.revision,
                Err(error) if is_about_an_object(&error) => {
                    for part in at_fault(page, &error, &mut refused).into_iter().rev() {
                        pages.push_front(part);
                    }
                }
                Err(error) => return Err(failure(error)),
            }
        }
        let unsent = pages;
        Ok(Pushed {
            revision,
            refused,
            unsent,
        })
    }
}

/// Records the refusal of a single object; splits a larger page to find the refused object.
fn at_fault(page: Page, error: &Error, refused: &mut BTreeMap<String, Refused>) -> Vec<Page> {
    if page.len() > 1 {
        return page.halves().into();
    }
    let note = |generation| Refused {
        generation,
        message: error.message.clone(),
    };
    for object in page.upserts {
        refused.insert(object.address, note(object.generation));
    }
    for removal in page.removals {
        tracing::warn!(address = %removal.address, error = %error, "broker refuses a removal");
    }
    Vec::new()
}

/// Whether the broker refused an object in the page, and not the call itself.
fn is_about_an_object(error: &Error) -> bool {
    let of_the_call = [REVISION_CONFLICT, WRONG_CLUSTER];
    let code = matches!(
        error.code,
        Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound | Code::AlreadyExists
    );
    (code || error.reason == LIMIT_REACHED) && !of_the_call.contains(&error.reason.as_str())
}

fn failure(error: Error) -> ExchangeError {
    match error.reason.as_str() {
        REVISION_CONFLICT => ExchangeError::Conflict,
        WRONG_CLUSTER => ExchangeError::Unavailable {
            reason: reasons::WRONG_CLUSTER,
            message: error.message,
        },
        _ => ExchangeError::Unavailable {
            reason: reasons::BROKER_UNAVAILABLE,
            message: error.to_string(),
        },
    }
}
