//! The node's own certificate, and the `Certificates` service, by which the operator renews it. The
//! certificate is for connections with other nodes, and for clients if the client port has no other
//! one.

mod files;
mod store;

use std::sync::Arc;

use bytes::Bytes;
use millrace_cluster::argument::invalid;
use millrace_grpc::status;
use millrace_node::Broker;
use millrace_peers::{CertificateRefused, NodeName, NodeTls};
use millrace_proto::v1;
use millrace_proto::v1::certificates_server::Certificates;
use millrace_types::{ErrorCode, Refusal};
use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tonic::{Request, Response, Status};

use self::files::CertificateWatch;
use self::store::{CertificateStore, StoreError};
use crate::config::Config;
use crate::mesh::Mesh;
use crate::tls::TlsError;
use millrace_cluster::{Kind, Tasks};

/// Upper bound for the number of authorities, and of certificates in a chain. Every connection
/// checks all of them.
const CERTIFICATES_MAX: usize = 16;

/// Where the node's certificate comes from.
#[derive(Clone, Debug)]
pub(crate) enum OwnCertificate {
    /// The certificate and its key are in files that the administrator provides.
    Files(CertificateWatch),
    /// The operator signs it. The key is made by the node.
    Store(Arc<CertificateStore>),
}

impl OwnCertificate {
    /// Uses the certificate in the configured files, or the one that is kept on the disk.
    ///
    /// # Errors
    /// If the configured files cannot be used.
    pub(crate) fn open(config: &Config, tls: &NodeTls) -> Result<Self, TlsError> {
        tls.require(config.node_tls.is_required);
        if config.node_tls.is_token_tls_required {
            tls.require_token_tls();
        }
        Ok(match &config.node_tls.files {
            Some(files) => Self::Files(CertificateWatch::open(files.clone(), tls)?),
            None => Self::Store(Arc::new(CertificateStore::open(&config.data_dir, tls))),
        })
    }

    /// Follows changes of the configured files until the node ends.
    pub(crate) fn follow(&self, tasks: &Tasks) {
        if let Self::Files(files) = self {
            let following = files.clone().follow(tasks.stop().clone());
            tasks.spawn(Kind::Vital, "node certificate", following);
        }
    }
}

/// Implements `Certificates`.
#[derive(Clone, Debug)]
pub(crate) struct CertificatesService {
    certificate: OwnCertificate,
    /// The name that a certificate needs.
    own: NodeName,
    mesh: Mesh,
}

impl CertificatesService {
    pub(crate) fn new(certificate: OwnCertificate, broker: &Broker, mesh: &Mesh) -> Self {
        let own = NodeName {
            cluster_id: broker.map().cluster_id,
            node: broker.node_id(),
        };
        Self {
            certificate,
            own,
            mesh: mesh.clone(),
        }
    }

    async fn state(&self) -> Result<Response<v1::CertificateState>, Status> {
        let (signing_request, encryption_required) = match &self.certificate {
            OwnCertificate::Files(_) => (Vec::new(), false),
            OwnCertificate::Store(store) => {
                let is_required = store.requires_encryption();
                let store = Arc::clone(store);
                (on_disk(move || store.request()).await?, is_required)
            }
        };
        let certificate = self.mesh.tls().certificate();
        let used = certificate.as_ref();
        let own = used.and_then(|used| used.key().cert.first());
        let authorities = used.map(|used| used.authorities()).unwrap_or_default();
        let authorities = authorities.iter().map(|der| Sha256::digest(der).to_vec());
        let count = |is_encrypted| {
            let peers = self.mesh.status();
            let peers = peers
                .iter()
                .filter(|peer| peer.is_encrypted() == Some(is_encrypted));
            u32::try_from(peers.count()).unwrap_or(u32::MAX)
        };
        Ok(Response::new(v1::CertificateState {
            signing_request: signing_request.into(),
            certificate: own.map(|own| own.to_vec()).unwrap_or_default().into(),
            expires_at: used.map(|used| used.expires_at().into()),
            authorities: authorities.map(Into::into).collect(),
            encrypted_peers: count(true),
            plain_peers: count(false),
            encryption_required,
        }))
    }
}

millrace_grpc::serve! {
    impl Certificates for CertificatesService {
        fn describe(v1::DescribeCertificateRequest) -> v1::CertificateState;
        fn install(v1::InstallCertificateRequest) -> v1::CertificateState;
        fn require_encryption(v1::RequireEncryptionRequest) -> v1::CertificateState;
    }
}

impl CertificatesService {
    async fn describe(
        &self,
        _request: Request<v1::DescribeCertificateRequest>,
    ) -> Result<Response<v1::CertificateState>, Status> {
        self.state().await
    }

    async fn install(
        &self,
        request: Request<v1::InstallCertificateRequest>,
    ) -> Result<Response<v1::CertificateState>, Status> {
        let OwnCertificate::Store(store) = &self.certificate else {
            let text = "this node has its certificate from --node-tls-certificate";
            return Err(status(invalid("chain", text)));
        };
        let v1::InstallCertificateRequest { chain, authorities } = request.into_inner();
        if authorities.is_empty() {
            return Err(status(invalid("authorities", "has no certificate")));
        }
        for (field, certificates) in [("chain", &chain), ("authorities", &authorities)] {
            if certificates.len() > CERTIFICATES_MAX {
                let text = format!("has more than {CERTIFICATES_MAX} certificates");
                return Err(status(invalid(field, text)));
            }
        }
        let read = |ders: Vec<Bytes>| -> Vec<CertificateDer<'static>> {
            let ders = ders.into_iter().map(Vec::<u8>::from);
            ders.map(CertificateDer::from).collect()
        };
        let (chain, authorities) = (read(chain), read(authorities));
        let (store, own) = (Arc::clone(store), self.own.clone());
        on_disk(move || store.install(chain, authorities, &own)).await?;
        self.state().await
    }

    async fn require_encryption(
        &self,
        request: Request<v1::RequireEncryptionRequest>,
    ) -> Result<Response<v1::CertificateState>, Status> {
        let is_required = request.into_inner().required;
        let OwnCertificate::Store(store) = &self.certificate else {
            let text = "this node has its certificate from --node-tls-certificate, and obeys \
                        --node-tls";
            return Err(status(invalid("required", text)));
        };
        if is_required && self.mesh.tls().certificate().is_none() {
            let text = "this node has no certificate, and would be shut out";
            return Err(status(invalid("required", text)));
        }
        let store = Arc::clone(store);
        on_disk(move || store.require_encryption(is_required)).await?;
        self.state().await
    }
}

/// Runs an operation that waits for the disk.
async fn on_disk<T: Send + 'static>(
    operation: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(operation).await;
    let done = done.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| status(refusal(&error)))
}

fn refusal(error: &StoreError) -> Refusal {
    let text = crate::report(error);
    match error {
        StoreError::Refused(CertificateRefused::Untrusted(_) | CertificateRefused::Missing)
        | StoreError::Name { .. }
        | StoreError::Key => invalid("chain", text),
        StoreError::Refused(CertificateRefused::Key(_)) | StoreError::NoKey(_) => {
            Refusal::new(ErrorCode::Internal, text)
        }
        StoreError::Write { .. } => Refusal::new(ErrorCode::ShardUnavailable, text),
    }
}
