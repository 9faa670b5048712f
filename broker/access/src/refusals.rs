//! Refusals because of credentials and rights. Each says what is missing, so that an administrator
//! can grant it.

use millrace_crds::access::Verb;
use millrace_types::{ErrorCode, Refusal};

use crate::principal::Principal;
use crate::protected::{Protected, Resource};
use crate::verifier::Unproven;

/// Approximate time until the operator has answered, or a new operator leads.
const RETRY_AFTER_MS: u64 = 1_000;

/// The name of a verb, as in the access file and in RBAC.
#[must_use]
pub(crate) const fn verb_name(verb: Verb) -> &'static str {
    match verb {
        Verb::Publish => "publish",
        Verb::Consume => "consume",
        Verb::Browse => "browse",
        Verb::Manage => "manage",
        Verb::Declare => "declare",
    }
}

/// The refusal of a credential that does not prove an identity. `audiences` are the accepted ones,
/// for the text.
#[must_use]
pub fn unproven(why: Unproven, audiences: &[String]) -> Refusal {
    if why == Unproven::Expired {
        return expired();
    }
    let audience = audiences.first().map_or("", String::as_str);
    let text = match audience {
        _ if why.is_of_certificate() || why == Unproven::Withdrawn => why.to_string(),
        "" => why.to_string(),
        audience => format!("{why}; want a token for audience {audience}"),
    };
    Refusal::new(ErrorCode::Unauthenticated, text)
        .with("cause", why.cause())
        .with("audience", audience)
}

/// The refusal of an expired credential. Sessions remain, so the client can connect with a new
/// credential and continue.
#[must_use]
pub fn expired() -> Refusal {
    let text = "the token or certificate has expired; read it again and connect: the session is \
                still there";
    Refusal::new(ErrorCode::CredentialExpired, text)
}

/// The refusal if the principal has other rights to the object, but not this one.
#[must_use]
pub fn forbidden(principal: &Principal, verb: Verb, object: &impl Protected) -> Refusal {
    let (user, verb) = (principal.user(), verb_name(verb));
    let (resource, namespace) = (object.resource().in_rule(), object.namespace());
    let text = format!(
        "{user} may not {verb} at {object}: it needs the verb {verb} on {resource} in namespace \
         {namespace}"
    );
    let refusal = Refusal::new(ErrorCode::Forbidden, text)
        .with("verb", verb)
        .with("object", object.to_string())
        .with("principal", user);
    match object.resource() {
        Resource::Groups => refusal.with("resource", "groups"),
        Resource::Queues | Resource::Topics => refusal,
    }
}

/// The refusal in a namespace that the cluster does not admit, whether or not the object exists.
#[must_use]
pub fn not_admitted(principal: &Principal, verb: Verb, object: &impl Protected) -> Refusal {
    let message = format!(
        "the cluster does not admit namespace {}, so {object} cannot be used: see \
         spec.tenancy.allowedNamespaces of the BrokerCluster",
        object.namespace()
    );
    Refusal {
        message,
        ..forbidden(principal, verb, object)
    }
}

/// The refusal if the principal has no right to the object. It says that the object does not exist,
/// whether or not it does.
#[must_use]
pub fn hidden(principal: &Principal, address: &impl Protected) -> Refusal {
    let (code, kind) = match address.resource() {
        Resource::Queues => (ErrorCode::NoSuchQueue, "queue"),
        Resource::Topics => (ErrorCode::NoSuchTopic, "topic"),
        Resource::Groups => (ErrorCode::NoSuchGroup, "group"),
    };
    let user = principal.user();
    let text = format!("there is no {kind} {address}, or {user} has no permission to it");
    Refusal::new(code, text)
        .with("address", address.to_string())
        .with("principal", user)
}

/// The refusal if the operator does not answer and nothing is known about the right.
#[must_use]
pub fn unavailable(principal: &Principal, verb: Verb, address: &impl Protected) -> Refusal {
    let (user, verb) = (principal.user(), verb_name(verb));
    let text = format!("it is not known yet whether {user} may {verb} at {address}; try again");
    Refusal::new(ErrorCode::AuthorizationUnavailable, text)
        .with("verb", verb)
        .with("object", address.to_string())
        .with("principal", user)
        .retry_after_millis(RETRY_AFTER_MS)
}

/// The refusal of a token on which the API server has given no verdict yet.
#[must_use]
pub fn unreviewed() -> Refusal {
    let text = "the broker waits for Kubernetes to review the token; try again";
    Refusal::new(ErrorCode::AuthorizationUnavailable, text).retry_after_millis(RETRY_AFTER_MS)
}
