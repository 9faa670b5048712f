//! Determines the caller of a request: by the token of a ServiceAccount, by an access key, or by
//! the certificate of the connection.

use std::time::{Instant, SystemTime};

use hyper::http::request;
use millrace_cluster::{Caller, Mode, QueueSearch, SigningSecret};

use crate::fault::{Fault, Shape};
use crate::login;
use crate::server::{Front, Origin};
use crate::signature::{Payload, Signature};

/// The client that sends a request.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) caller: Caller,
    /// Namespace of the client's queues; `None` stands for that of the listener.
    pub(crate) namespace: Option<String>,
}

impl Client {
    /// Identifies the client of a request. Unless the cluster refuses strangers, every request has
    /// one, whatever its signature is.
    ///
    /// # Errors
    /// `AccessDenied`, `InvalidClientTokenId`, `SignatureDoesNotMatch`,
    /// `RequestTimeTooSkewed`, `ExpiredTokenException`; `ServiceUnavailable` until a new broker has
    /// the access keys.
    pub(crate) async fn of(
        front: &Front,
        origin: &Origin,
        request: (&request::Parts, Payload<'_>),
        signature: Option<&Signature<'_>>,
    ) -> Result<Self, Fault> {
        let mode = front.cluster.access().mode();
        let token = login::token(&request.0.headers).or(signature.and_then(|it| it.token));
        if let Some(token) = token {
            if mode == Mode::Enforce {
                return Self::of_login(front, origin, token, request, signature).await;
            }
            return Ok(Self {
                caller: login::caller(origin, token),
                namespace: login::namespace(token),
            });
        }
        let access = front.cluster.access();
        // The access key of a user counts more than a certificate.
        let has_key = || signature.is_some_and(|it| access.signer(it.key).is_some());
        let certificate = origin.0.certificate().filter(|_| !has_key());
        if mode != Mode::Open {
            let client = match certificate {
                Some(_) => Self::of_certificate(front, origin, signature).await,
                None => Self::of_key(front, origin, request, signature).await,
            };
            if client.is_ok() || mode == Mode::Enforce {
                return client;
            }
        }
        let mut client = Self {
            // The leader may enforce rights before this node does, and needs the identity then.
            caller: origin.caller().certified(certificate.cloned()),
            namespace: None,
        };
        if let Some(signature) = signature {
            client.namespace = namespace_of(front, &client.caller, signature.key).await;
        }
        Ok(client)
    }

    /// SDKs sign every request. With a certificate, their access key can be any text, and names a
    /// namespace as it does without access control.
    async fn of_certificate(
        front: &Front,
        origin: &Origin,
        signature: Option<&Signature<'_>>,
    ) -> Result<Self, Fault> {
        let caller = origin.caller().certified(origin.0.certificate().cloned());
        let principal = front.cluster.identity(&caller).await?;
        let namespace = match (principal.namespace(), signature) {
            (Some(namespace), _) => Some(namespace.to_owned()),
            (None, Some(signature)) => namespace_of(front, &caller, signature.key).await,
            (None, None) => None,
        };
        Ok(Self {
            namespace,
            caller: caller.proven(principal),
        })
    }

    async fn of_login(
        front: &Front,
        origin: &Origin,
        token: &str,
        request: (&request::Parts, Payload<'_>),
        signature: Option<&Signature<'_>>,
    ) -> Result<Self, Fault> {
        let signature = signature.ok_or_else(unsigned)?;
        signature.verify(&login::secret(token), request, SystemTime::now())?;
        let caller = login::caller(origin, token);
        let principal = front.cluster.identity(&caller).await?;
        Ok(Self {
            namespace: principal.namespace().map(str::to_owned),
            caller: caller.proven(principal),
        })
    }

    async fn of_key(
        front: &Front,
        origin: &Origin,
        request: (&request::Parts, Payload<'_>),
        signature: Option<&Signature<'_>>,
    ) -> Result<Self, Fault> {
        let signature = signature.ok_or_else(unsigned)?;
        let (access, now) = (front.cluster.access(), SystemTime::now());
        let refused = |fault: Fault| async move {
            let address = Some(origin.0.address());
            let delay = access.note_bad_signature(signature.key, address, Instant::now());
            tokio::time::sleep(delay).await;
            fault
        };
        let Some(signer) = access.signer(signature.key) else {
            if access.awaits_account_keys() {
                let text = "The operator has not brought this broker the access keys yet.";
                return Err(Fault::new(Shape::ServiceUnavailable, text));
            }
            let text = format!("The access key {} does not exist.", signature.key);
            return Err(refused(Fault::new(Shape::InvalidClientTokenId, text)).await);
        };
        let verified = match &signer.secret {
            SigningSecret::Whole(secret) => signature.verify(secret.reveal(), request, now),
            SigningSecret::Daily(days) => signature.verify_by_day(days, request, now),
        };
        if let Err(fault) = verified {
            return Err(refused(fault).await);
        }
        let caller = origin.caller().proven(signer.principal);
        // Refuses a principal that is denied.
        let principal = front.cluster.identity(&caller).await?;
        Ok(Self {
            namespace: principal.namespace().map(str::to_owned),
            caller,
        })
    }
}

fn unsigned() -> Fault {
    let text = "The request is not signed with an access key.";
    Fault::new(Shape::AccessDenied, text)
}

/// The namespace that an access key names, if that has queues. Keys are not checked then.
async fn namespace_of(front: &Front, caller: &Caller, key: &str) -> Option<String> {
    // The key of a ServiceAccount is `NAMESPACE.SECRET`, and has the same namespace in every mode.
    let key = key.split_once('.').map_or(key, |(namespace, _)| namespace);
    let search = QueueSearch {
        namespace: key.to_owned(),
        queues_max: 1,
        ..QueueSearch::default()
    };
    let found = front.cluster.declarations(caller, &search, &|_| true);
    let found = found.await.ok()?;
    (!found.is_empty()).then(|| key.to_owned())
}
