//! Returns the state of the topology to the operator in pages of limited size. If the operator
//! already has the current state, the answer has no objects. Pure.

use millrace_node::{DeclaredBy, Metadata, ObjectState, Problem};
use millrace_proto::v1;
use millrace_types::{Address, Refusal};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use millrace_cluster::encoded_origin;
use millrace_grpc::timestamp;

/// Upper bound for the objects of a page in bytes, unless a single object is larger. Clients accept
/// 20 MiB, but the whole page needs memory at once. A queue without problems takes about 120 bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The page that the operator asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    known: Vec<u8>,
    after: Option<Address>,
    with_clients: bool,
}

impl TryFrom<v1::MetadataRequest> for Page {
    type Error = Refusal;

    fn try_from(request: v1::MetadataRequest) -> Result<Self, Refusal> {
        let after = match request.after.as_str() {
            "" => None,
            after => Some(millrace_cluster::argument::address(after)?),
        };
        Ok(Self {
            known: request.known.to_vec(),
            after,
            with_clients: request.with_clients,
        })
    }
}

impl Page {
    /// Returns this page of the topology.
    pub(crate) fn of(&self, metadata: Metadata) -> v1::MetadataResponse {
        let all = metadata.objects.into_iter();
        let rest = all.skip_while(|state| {
            let after = self.after.as_ref();
            after.is_some_and(|after| state.address <= *after)
        });
        let rest = rest.filter(|it| self.with_clients || it.declared_by != DeclaredBy::Client);
        let mut topology = v1::TopologyState {
            revision: metadata.revision,
            applied_revision: metadata.applied_revision,
            digest: metadata.digest.to_vec().into(),
            ..v1::TopologyState::default()
        };
        let mut fingerprint = Sha256::new();
        let mut bytes = 0;
        for state in rest {
            let object = object(state);
            if self.after.is_none() {
                fingerprint.update(object.encode_length_delimited_to_vec());
            }
            topology.more |= bytes > 0 && bytes + object.encoded_len() > PAGE_BYTES_MAX;
            if !topology.more {
                bytes += object.encoded_len();
                topology.objects.push(object);
            } else if self.after.is_some() {
                break;
            }
        }
        if self.after.is_none() {
            topology.fingerprint = fingerprint.finalize().to_vec().into();
        }
        if !self.known.is_empty() && topology.fingerprint == self.known {
            topology.objects.clear();
            topology.more = false;
        }
        v1::MetadataResponse {
            cluster_id: metadata.cluster_id,
            node_id: metadata.node_id.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            shards: metadata.shards,
            topology: Some(topology),
        }
    }
}

fn object(state: ObjectState) -> v1::ObjectState {
    v1::ObjectState {
        address: state.address.to_string(),
        uid: state.uid,
        generation: state.generation,
        applied: state.applied,
        orphaned: state.orphaned,
        problems: state.problems.into_iter().map(problem).collect(),
        expires_at: state.expires_at.map(timestamp),
        declared_by: encoded_origin(state.declared_by).into(),
        adopted: state.adopted,
    }
}

fn problem(problem: Problem) -> v1::ObjectProblem {
    v1::ObjectProblem {
        reason: problem.reason,
        message: problem.message,
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::NodeId;

    use super::*;

    fn metadata(objects: usize) -> Metadata {
        let state = |n| ObjectState {
            address: format!("queue/a/q{n:06}").parse().unwrap(),
            uid: "u".repeat(36),
            generation: 1,
            applied: true,
            orphaned: false,
            expires_at: None,
            problems: Vec::new(),
            declared_by: DeclaredBy::Resource,
            adopted: false,
        };
        Metadata {
            cluster_id: "c".into(),
            node_id: NodeId::new(1),
            shards: 4,
            revision: 7,
            applied_revision: 7,
            digest: [0; 32],
            objects: (0..objects).map(state).collect(),
        }
    }

    fn page(known: &[u8], after: &str, all: Metadata) -> v1::TopologyState {
        let request = v1::MetadataRequest {
            known: known.to_vec().into(),
            after: after.to_owned(),
            with_clients: false,
        };
        Page::try_from(request).unwrap().of(all).topology.unwrap()
    }

    #[test]
    fn pages_have_room_in_an_answer_and_all_objects_once() {
        let count = 150_000;
        let (mut seen, mut after, mut pages) = (0, String::new(), 0);
        loop {
            let page = page(&[], &after, metadata(count));
            let bytes: usize = page.objects.iter().map(|object| object.encoded_len()).sum();
            assert!(bytes <= PAGE_BYTES_MAX);
            for object in &page.objects {
                assert_eq!(object.address, format!("queue/a/q{seen:06}"));
                seen += 1;
            }
            after.clone_from(&page.objects.last().unwrap().address);
            pages += 1;
            if !page.more {
                break;
            }
        }
        assert_eq!(seen, count);
        assert!(pages > 1);
    }

    #[test]
    fn what_is_known_is_left_out_until_anything_is_different() {
        let first = page(&[], "", metadata(3));
        assert_eq!(first.objects.len(), 3);

        let same = page(&first.fingerprint, "", metadata(3));
        assert_eq!((same.objects.len(), same.revision), (0, 7));
        assert_eq!(same.fingerprint, first.fingerprint);

        let mut stuck = metadata(3);
        stuck.objects[1].problems.push(Problem {
            reason: "TargetFull".into(),
            message: "full".into(),
        });
        assert_eq!(page(&first.fingerprint, "", stuck).objects.len(), 3);
        // The fingerprint exists even without objects.
        assert!(!page(&[], "", metadata(0)).fingerprint.is_empty());
    }

    #[test]
    fn what_clients_declare_is_shown_on_request_only() {
        let mut all = metadata(3);
        all.objects[1].declared_by = DeclaredBy::Client;
        let shown = |with_clients| {
            let request = v1::MetadataRequest {
                with_clients,
                ..v1::MetadataRequest::default()
            };
            let page = Page::try_from(request).unwrap().of(all.clone());
            page.topology.unwrap()
        };
        assert_eq!(
            (shown(false).objects.len(), shown(true).objects.len()),
            (2, 3)
        );
        assert_ne!(shown(false).fingerprint, shown(true).fingerprint);
    }

    #[test]
    fn a_place_to_go_on_from_is_an_address() {
        let request = v1::MetadataRequest {
            after: "nonsense".into(),
            ..v1::MetadataRequest::default()
        };
        assert!(Page::try_from(request).is_err());
    }
}
