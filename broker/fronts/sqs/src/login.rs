//! The login of pods. An SDK shows the token of its ServiceAccount to `AssumeRoleWithWebIdentity`,
//! and gets an access key to sign its requests with. Each request has the token, too.
//!
//! Nothing is stored: the access key is made of the token's hash, so every broker can check a
//! signature, and then the token as for all other clients. The secret depends on nothing that only
//! brokers know. That would protect nobody, because whoever has the token gets the secret, too.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::HeaderMap;
use millrace_cluster::{Caller, Mode, Principal, Proof};
use millrace_types::{ErrorCode, Refusal};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::call::Call;
use crate::digest::hex;
use crate::fault::{Fault, Shape};
use crate::number::{Number, within};
use crate::server::{Front, Origin};

/// The action by which clients log in. It belongs to the Security Token Service of AWS.
pub(crate) const ACTION: &str = "AssumeRoleWithWebIdentity";
/// The action of the same service that tells a client who it is. People try it first when a login
/// fails, and tools do so when they start.
pub(crate) const IDENTITY: &str = "GetCallerIdentity";
/// Header with the token, which AWS calls a session token.
const HEADER: &str = "x-amz-security-token";
/// Upper bound for a login, which is read although it has no signature.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Time that an access key is good for if its token has no end, in seconds.
const KEY_SECONDS: u64 = 3600;
/// The same for a token that has ended and is accepted nevertheless, because the API server cannot
/// renew it: long enough that SDKs do not log in before each request.
const KEY_SECONDS_IN_OUTAGE: u64 = 600;

/// Bounds for the time that a client may ask for, as in AWS.
const KEY_SECONDS_MIN: u32 = 900;
const KEY_SECONDS_MAX: u32 = 43_200;

/// The parameters of a login. Those that would take rights from the client are refused by name.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct Login {
    web_identity_token: Option<String>,
    /// Decides nothing: what the client may do follows from its ServiceAccount.
    role_arn: Option<String>,
    role_session_name: Option<String>,
    duration_seconds: Option<Number>,
}

/// What a token says about its client. Nothing of it is proven.
#[derive(Default, Deserialize)]
struct Claims {
    #[serde(default)]
    sub: String,
    exp: Option<u64>,
}

impl Claims {
    fn of(token: &str) -> Self {
        let claims = token.split('.').nth(1);
        let claims = claims.and_then(|claims| URL_SAFE_NO_PAD.decode(claims).ok());
        let claims = claims.and_then(|claims| serde_json::from_slice(&claims).ok());
        claims.unwrap_or_default()
    }
}

/// Whether a form is a login.
pub(crate) fn is_login(body: &[u8]) -> bool {
    let is_action = |field: &[u8]| field.strip_prefix(b"Action=") == Some(ACTION.as_bytes());
    body.len() <= REQUEST_BYTES_MAX && body.split(|byte| *byte == b'&').any(is_action)
}

/// The token in a request of a client that has logged in.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    headers.get(HEADER)?.to_str().ok()
}

/// The client that shows a token.
pub(crate) fn caller(origin: &Origin, token: &str) -> Caller {
    origin.caller().showing(format!("Bearer {token}").into())
}

/// Namespace of the ServiceAccount that a token names. Only the check of the token proves it.
pub(crate) fn namespace(token: &str) -> Option<String> {
    let claimed = Principal::new(Claims::of(token).sub, Vec::new(), Proof::ServiceAccount);
    claimed.namespace().map(str::to_owned)
}

/// The secret that requests with a token are signed with.
pub(crate) fn secret(token: &str) -> String {
    let hash = Sha256::new().chain_update("millrace sqs secret ");
    URL_SAFE_NO_PAD.encode(hash.chain_update(token).finalize())
}

/// The id of the access key. SDKs take credentials with the same id for the same credentials, so
/// each token has its own.
fn key_id(token: &str) -> String {
    let hash = Sha256::new().chain_update("millrace sqs key ");
    let hash = hex(&hash.chain_update(token).finalize()[..8]);
    format!("ASIA{}", hash.to_uppercase())
}

/// Answers a login.
///
/// # Errors
/// `InvalidIdentityToken`, `ExpiredTokenException`; `IDPCommunicationError`, after which SDKs try
/// again.
pub(crate) async fn answer(front: &Front, origin: &Origin, request: Login) -> Result<Value, Fault> {
    let seconds = within(
        "DurationSeconds",
        request.duration_seconds,
        (KEY_SECONDS_MIN, KEY_SECONDS_MAX),
    )?;
    let token = request.web_identity_token;
    let token = token.ok_or_else(|| Fault::missing("WebIdentityToken"))?;
    // Token files may end with a line feed, which SDKs send along.
    let token = token.trim();
    let cluster = &front.cluster;
    let (user, until) = match cluster.access().mode() {
        Mode::Enforce => {
            let caller = caller(origin, token);
            let principal = cluster.identity(&caller).await.map_err(refused)?;
            (principal.user().to_owned(), principal.until)
        }
        Mode::Open | Mode::Audit => {
            let claims = Claims::of(token);
            (claims.sub, claims.exp)
        }
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let end = end(until, seconds, now.unwrap_or_default().as_secs());
    let end = prost_types::Timestamp {
        seconds: i64::try_from(end).unwrap_or(i64::MAX),
        nanos: 0,
    };
    let (id, session) = (key_id(token), request.role_session_name.unwrap_or_default());
    let role = request.role_arn.unwrap_or_default();
    let role = role.rsplit('/').next().unwrap_or_default();
    let account = namespace(token).unwrap_or_else(|| front.settings.namespace.clone());
    Ok(json!({
        "Credentials": {
            "AccessKeyId": id,
            "SecretAccessKey": secret(token),
            "SessionToken": token,
            "Expiration": end.to_string(),
        },
        "SubjectFromWebIdentityToken": user,
        "AssumedRoleUser": {
            "Arn": format!("arn:aws:sts::{account}:assumed-role/{role}/{session}"),
            "AssumedRoleId": format!("{id}:{session}"),
        },
    }))
}

/// Answers who the client is, and in which namespace its queues are.
pub(crate) fn identity(call: &Call) -> Value {
    let (namespace, principal) = (&call.namespace, call.caller.principal());
    let user = principal.map_or("anyone", |principal| principal.user());
    json!({
        "Account": namespace,
        "Arn": format!("arn:aws:iam::{namespace}:user/{user}"),
        "UserId": user,
    })
}

/// When an access key ends, in seconds since 1970. `until` is the end of its token, and `asked` the
/// time that the client wants.
fn end(until: Option<u64>, asked: Option<u32>, now: u64) -> u64 {
    let until = until.unwrap_or(now + KEY_SECONDS);
    if until <= now {
        return now + KEY_SECONDS_IN_OUTAGE;
    }
    until.min(now + u64::from(asked.unwrap_or(KEY_SECONDS_MAX)))
}

/// Why a token is refused, in the words of the Security Token Service.
fn refused(refusal: Refusal) -> Fault {
    let cause = refusal.metadata.get("cause").map(String::as_str);
    let shape = match (refusal.code, cause) {
        // The broker may not know the issuer's newest key yet.
        (ErrorCode::Unauthenticated, Some("key")) => Shape::IdentityProviderUnreachable,
        (ErrorCode::Unauthenticated, _) => Shape::InvalidIdentityToken,
        _ => return refusal.into(),
    };
    Fault::new(shape, refusal.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Claims of the ServiceAccount `billing` in the namespace `shop`, without a signature.
    fn unsigned() -> String {
        let claims = json!({"sub": "system:serviceaccount:shop:billing", "exp": 7});
        format!("head.{}.", URL_SAFE_NO_PAD.encode(claims.to_string()))
    }

    #[test]
    fn each_token_has_an_access_key_of_its_own() {
        let (one, other) = (unsigned(), "other");
        assert_eq!(secret(&one), secret(&one));
        assert_ne!(secret(&one), secret(other));
        assert_ne!(key_id(&one), key_id(other));
        assert_eq!(key_id(&one).len(), 20);
    }

    #[test]
    fn a_token_names_the_namespace_of_its_service_account() {
        assert_eq!(namespace(&unsigned()).as_deref(), Some("shop"));
        for other in ["", "a", "a.b.c", "head.e30."] {
            assert_eq!(namespace(other), None, "{other}");
        }
    }

    #[test]
    fn an_access_key_ends_with_its_token_unless_the_client_wants_less() {
        for (until, asked, expected) in [
            (Some(5_000), None, 5_000),
            (Some(5_000), Some(900), 1_900),
            (Some(1_100), Some(900), 1_100),
            (Some(u64::MAX), None, 44_200),
            (None, None, 4_600),
            (None, Some(900), 1_900),
            (Some(1_000), None, 1_600),
        ] {
            assert_eq!(end(until, asked, 1_000), expected, "{until:?}, {asked:?}");
        }
    }

    #[test]
    fn only_a_short_form_with_the_action_is_a_login() {
        let form = format!("Version=2011-06-15&Action={ACTION}&WebIdentityToken=a");
        assert!(is_login(form.as_bytes()));
        assert!(!is_login(b"Action=SendMessage"));
        assert!(!is_login(format!("MessageBody=Action={ACTION}").as_bytes()));
        let long = format!("{form}{}", "a".repeat(REQUEST_BYTES_MAX));
        assert!(!is_login(long.as_bytes()));
    }
}
