//! Turns the signed claims of an OpenID Connect provider into a principal. Pure.
//!
//! Promises: every user and group has the provider's prefix, which no other user has. So a provider
//! can name neither a ServiceAccount, nor a group of Kubernetes, nor a user of the access file.

use std::collections::BTreeSet;

use millrace_crds::access::{AccessFile, Oidc};
use serde::Deserialize;
use serde_json::Value;

use crate::principal::{Principal, Proof};
use crate::rights::fits;
use crate::verifier::{Audiences, TOLERANCE, Unproven};

/// Follows the prefix in the name of a user that has only a subject, as programs do.
const SUBJECT: &str = "sub:";
/// Upper bound for a name: that of OpenID Connect for a subject.
const NAME_BYTES_MAX: usize = 255;
/// Upper bound for a user's groups, each of which is a header of a forwarded call.
const GROUPS_MAX: usize = 100;
/// Upper bound for their names together.
const GROUPS_BYTES_MAX: usize = 8 << 10;

/// The claims whose names are fixed.
#[derive(Deserialize)]
struct RegisteredClaims {
    aud: Option<Audiences>,
    sub: String,
    exp: u64,
    nbf: Option<u64>,
    jti: Option<String>,
}

/// Checks what the schema cannot. The error has the path within `oidc` and a message.
pub(crate) fn check(file: &AccessFile, oidc: &Oidc) -> Result<(), (&'static str, &'static str)> {
    let users = file.users.iter().map(|it| &it.name);
    let mut names = users.chain(file.certificates.iter().map(|it| &it.prefix));
    if names.any(|name| name.starts_with(&oidc.prefix)) {
        return Err((
            "prefix",
            "is the beginning of a user's name, or of the prefix of a CA",
        ));
    }
    if (file.service_accounts.issuers.iter()).any(|it| it.issuer == oidc.issuer) {
        return Err(("issuer", "is an issuer of ServiceAccounts"));
    }
    let lifetime = oidc.web_login.as_ref().map(|it| &it.session_lifetime);
    match lifetime.map(|it| it.duration().unwrap_or_default().as_secs()) {
        None | Some(60..=43_200) => Ok(()),
        Some(_) => Err(("webLogin.sessionLifetime", "is no duration of 1m to 12h")),
    }
}

/// Does not check whether the token has expired. `now` is in seconds since 1970.
pub(crate) fn principal(
    oidc: &Oidc,
    claims: &Value,
    audiences: &[String],
    now: u64,
) -> Result<Principal, Unproven> {
    let registered = RegisteredClaims::deserialize(claims).map_err(|_| Unproven::Claims)?;
    if !registered.aud.is_some_and(|it| it.has_any(audiences)) {
        return Err(Unproven::Audience);
    }
    if registered.nbf > Some(now.saturating_add(TOLERANCE.as_secs())) {
        return Err(Unproven::Early);
    }
    // Some providers write this flag as a text.
    let verified = &claims["email_verified"];
    let is_verified = verified.is_null() || verified.as_bool() == Some(true) || *verified == "true";
    let name = match claim(claims, &oidc.user_claim) {
        Value::Null if is_name(&registered.sub) => format!("{SUBJECT}{}", registered.sub),
        Value::String(_) if oidc.user_claim == "email" && !is_verified => {
            return Err(Unproven::Unverified);
        }
        Value::String(name) if is_name(name) && !name.starts_with(SUBJECT) => name.clone(),
        _ => return Err(Unproven::Claims),
    };
    let user = format!("{}{name}", oidc.prefix);
    Ok(Principal {
        until: Some(registered.exp),
        token_id: registered.jti,
        ..Principal::new(user, groups(oidc, claims)?, Proof::Oidc)
    })
}

fn groups(oidc: &Oidc, claims: &Value) -> Result<Vec<String>, Unproven> {
    let listed = match claim(claims, &oidc.groups_claim) {
        Value::Array(listed) => listed.as_slice(),
        one => std::slice::from_ref(one),
    };
    let filter = &oidc.group_filter;
    let counts = |name: &str| filter.is_empty() || filter.iter().any(|it| fits(it, name));
    let names = listed.iter().filter_map(Value::as_str);
    let names = names.filter(|name| is_name(name) && counts(name));
    let groups: BTreeSet<String> = names.map(|name| format!("{}{name}", oidc.prefix)).collect();
    let bytes: usize = groups.iter().map(String::len).sum();
    if groups.len() > GROUPS_MAX || bytes > GROUPS_BYTES_MAX {
        return Err(Unproven::Groups);
    }
    Ok(groups.into_iter().collect())
}

/// A name with dots is a path, unless a claim has that very name, as URLs do.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    let nested = || name.split('.').fold(claims, |outer, part| &outer[part]);
    claims.get(name).unwrap_or_else(nested)
}

/// True if a header and a log line can carry the text as it is.
fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.trim() == text
        && !text.contains(char::is_control)
}
