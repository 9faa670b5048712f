//! The connections of the control and peer ports, whose callers prove themselves by the control
//! token.

use std::io;

use futures::{Stream, StreamExt as _};
use millrace_front::{Acceptor, Connection, Encryption, Recognition};
use millrace_grpc::Http2Connection;
use millrace_peers::{NodeName, NodeTls, ProvenNode, handshake_error};
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::TcpConnectInfo;

/// Where the requests at the control port or the peer port come from.
#[derive(Clone, Debug)]
pub(crate) struct TokenOrigin {
    pub(crate) tcp: TcpConnectInfo,
    /// `None` unless a node has shown its certificate at the peer port.
    pub(crate) proof: Option<ProvenNode>,
    pub(crate) recognition: Recognition,
}

/// TLS at the peer port, where other nodes prove themselves with certificates.
#[derive(Debug)]
pub(crate) struct AmongNodes(pub(crate) NodeTls);

impl Encryption for AmongNodes {
    fn acceptor(&self) -> Option<TlsAcceptor> {
        self.0.acceptor()
    }

    fn warning(&self, error: &io::Error) -> Option<String> {
        let is_untrusted = error.kind() == io::ErrorKind::InvalidData;
        is_untrusted.then(|| handshake_error(error))
    }
}

/// The connections of the control port. A certificate proves nothing there.
pub(crate) fn of_operator(
    acceptor: Acceptor,
) -> impl Stream<Item = io::Result<Http2Connection<TokenOrigin>>> {
    acceptor.map(|connection| Ok(with_origin(connection, None)))
}

/// The connections of the peer port, whose acceptor has verified their certificates.
pub(crate) fn of_nodes(
    acceptor: Acceptor,
) -> impl Stream<Item = io::Result<Http2Connection<TokenOrigin>>> {
    acceptor.map(|connection| {
        let certificate = connection.peer_certificates().and_then(<[_]>::first);
        let proof = certificate.map(|certificate| ProvenNode {
            name: NodeName::of(certificate),
        });
        Ok(with_origin(connection, proof))
    })
}

fn with_origin(connection: Connection, proof: Option<ProvenNode>) -> Http2Connection<TokenOrigin> {
    let origin = TokenOrigin {
        tcp: TcpConnectInfo {
            local_addr: None,
            remote_addr: Some(connection.link().address()),
        },
        proof,
        recognition: connection.recognition(),
    };
    Http2Connection::new(connection, origin)
}
