//! Turns the signed claims of an OpenID Connect provider into a principal. Pure.
//!
//! Promises: every user and group has the provider's prefix, which no other user has. So a provider
//! can name neither a ServiceAccount, nor a group of Kubernetes, nor a user of the access file.

use std::collections::BTreeSet;

use millrace_crds::access::{AccessFile, Oidc};
use serde::Deserialize;
use serde_json::Value;

use crate::policy::Policy;
use crate::principal::{OidcIdentity, Principal, Proof};
use crate::rights::fits;
use crate::verifier::{Audiences, TOLERANCE, Unproven};

/// Follows the prefix in the name of a user that has only a subject, as programs do.
pub(crate) const SUBJECT: &str = "sub:";
/// Follows the prefix where `managers` and `deny` name a group.
pub(crate) const GROUP: &str = "group:";
/// Upper bound for a name: that of OpenID Connect for a subject.
const NAME_BYTES_MAX: usize = 255;
/// Upper bound for a user's groups, each of which is a header of a forwarded call.
const GROUPS_MAX: usize = 500;
/// Upper bound for their names together.
const GROUPS_BYTES_MAX: usize = 24 << 10;
const GOOGLE: &str = "https://accounts.google.com";
/// Endings of the addresses that Google itself gives out.
const GOOGLE_ENDINGS: [&str; 3] = ["@gmail.com", "@googlemail.com", ".gserviceaccount.com"];

/// What the ID token of a person lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingClaims {
    /// It has the name and all groups.
    Nothing,
    /// UserInfo may have the name or the groups.
    NameOrGroups,
    /// Entra ID has left the groups out, because they are too many. Microsoft Graph has them.
    Overage,
}

/// The claims whose names are fixed.
#[derive(Deserialize)]
struct RegisteredClaims {
    aud: Option<Audiences>,
    sub: String,
    exp: u64,
    nbf: Option<u64>,
    jti: Option<String>,
}

/// The claims of a token, by their meaning.
pub(crate) struct Claimed<'a> {
    oidc: &'a Oidc,
    registered: RegisteredClaims,
    name: Option<&'a str>,
    /// All groups, before the filter.
    groups: Vec<&'a str>,
    has_known_groups: bool,
    has_overage: bool,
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

/// The group that an entry of `managers` names, as principals have it.
pub(crate) fn group_in(oidc: &Oidc, entry: &str) -> Option<String> {
    let name = entry.strip_prefix(&oidc.prefix)?.strip_prefix(GROUP)?;
    Some(format!("{}{name}", oidc.prefix))
}

pub(crate) fn missing_claims(oidc: &Oidc, claims: &Value) -> MissingClaims {
    let has_name = !claim(claims, &oidc.user_claim).is_null();
    if has_name && has_overage(oidc, claims) {
        MissingClaims::Overage
    } else if has_name && groups(oidc, claims).1 {
        MissingClaims::Nothing
    } else {
        MissingClaims::NameOrGroups
    }
}

impl<'a> Claimed<'a> {
    /// Does not check whether the token has expired. `now` is in seconds since 1970.
    pub(crate) fn read(
        oidc: &'a Oidc,
        claims: &'a Value,
        audiences: &[String],
        now: u64,
    ) -> Result<Self, Unproven> {
        let registered = RegisteredClaims::deserialize(claims);
        let mut registered = registered.map_err(|_| Unproven::Claims)?;
        if !(registered.aud.take()).is_some_and(|it| it.has_any(audiences)) {
            return Err(Unproven::Audience);
        }
        if registered.nbf > Some(now.saturating_add(TOLERANCE.as_secs())) {
            return Err(Unproven::Early);
        }
        let domains = &oidc.hosted_domains;
        let domain = claims["hd"].as_str().unwrap_or_default();
        if !domains.is_empty() && !domains.iter().any(|it| it.eq_ignore_ascii_case(domain)) {
            return Err(Unproven::Domain);
        }
        let (groups, has_known_groups) = groups(oidc, claims);
        Ok(Self {
            oidc,
            registered,
            name: name(oidc, claims)?,
            groups,
            has_known_groups,
            has_overage: has_overage(oidc, claims),
        })
    }

    /// The principal of a client. Its token is verified again when `deny` changes, so the groups
    /// that the filter leaves out need not be kept.
    pub(crate) fn principal(&self, policy: &Policy) -> Result<Principal, Unproven> {
        if self.groups.iter().any(|it| policy.deny.has_group(it)) {
            return Err(Unproven::Denied);
        }
        let (prefix, subject) = (&self.oidc.prefix, &self.registered.sub);
        let user = match self.name {
            Some(name) => format!("{prefix}{name}"),
            None if is_name(subject) => self.user_by_subject(),
            None => return Err(Unproven::Claims),
        };
        let groups = self.groups.iter().filter(|it| self.counts(it));
        let mut groups: BTreeSet<String> = groups.map(|name| format!("{prefix}{name}")).collect();
        // Only the API server knows which groups its RoleBindings name.
        if are_too_many(&groups) && !policy.asks_operator {
            groups.retain(|it| policy.names_group(it));
        }
        if are_too_many(&groups) {
            return Err(Unproven::Groups);
        }
        let identity = OidcIdentity {
            subject: subject.clone(),
            has_known_groups: self.has_known_groups,
            checked_against: None,
        };
        Ok(Principal {
            until: Some(self.registered.exp),
            token_id: self.registered.jti.clone(),
            oidc: Some(Box::new(identity)),
            ..Principal::new(user, groups.into_iter().collect(), Proof::Oidc)
        })
    }

    /// The principal of a person. `more` supplies the claims that the ID token lacks: a reply of
    /// UserInfo about the same subject (OpenID Connect Core 5.3.2), or one of Microsoft Graph.
    pub(crate) fn person(
        mut self,
        more: &'a Value,
        policy: &Policy,
    ) -> Result<Principal, Unproven> {
        let is_same = more["sub"] == self.registered.sub;
        let user_info = if is_same { more } else { &Value::Null };
        let (mut has_hidden, mut has_new_name) = (false, false);
        if self.name.is_none() {
            let name = name(self.oidc, user_info)?.ok_or(Unproven::NoUserClaim)?;
            if policy.deny.has_name(name) {
                return Err(Unproven::Denied);
            }
            // Permissions that were granted to the subject have to stay in effect.
            has_hidden = policy.names_user(&self.user_by_subject());
            has_new_name = !has_hidden;
            self.name = has_new_name.then_some(name);
        }
        let of_token = self.groups.len();
        if let Some(ids) = more["value"].as_array().filter(|_| self.has_overage) {
            self.groups.extend(ids.iter().filter_map(Value::as_str));
            // Graph has only ids, also where tokens have the names of groups.
            self.has_known_groups = policy.deny.has_only_group_ids();
            has_hidden = true;
        } else if !self.has_known_groups {
            let (listed, is_whole) = groups(self.oidc, user_info);
            self.groups.extend(listed);
            self.has_known_groups = is_whole;
        }
        let arrived = self.groups.len();
        let mut person = self.principal(policy);
        // UserInfo must not refuse a person whom the ID token lets in.
        if person == Err(Unproven::Groups) && !has_new_name && self.groups.len() > of_token {
            tracing::warn!(
                oidc_subject = self.registered.sub.as_str(),
                "a person gets only the groups in the ID token, of too many: set oidc.groupFilter"
            );
            self.groups.truncate(of_token);
            person = self.principal(policy);
        }
        let mut person = person?;
        has_hidden |= person.subject.groups.len() < arrived;
        if let Some(identity) = &mut person.oidc {
            identity.checked_against = has_hidden.then_some(policy.deny.digest);
        }
        Ok(person)
    }

    fn user_by_subject(&self) -> String {
        format!("{}{SUBJECT}{}", self.oidc.prefix, self.registered.sub)
    }

    /// True if the principal gets a group.
    fn counts(&self, group: &str) -> bool {
        let filter = &self.oidc.group_filter;
        is_name(group) && (filter.is_empty() || filter.iter().any(|it| fits(it, group)))
    }
}

fn are_too_many(groups: &BTreeSet<String>) -> bool {
    groups.len() > GROUPS_MAX || groups.iter().map(String::len).sum::<usize>() > GROUPS_BYTES_MAX
}

pub(crate) fn name<'a>(oidc: &Oidc, claims: &'a Value) -> Result<Option<&'a str>, Unproven> {
    let is_verified = has_verified_email(oidc, claims);
    match claim(claims, &oidc.user_claim) {
        Value::Null => Ok(None),
        Value::String(_) if oidc.user_claim == "email" && !is_verified => Err(Unproven::Unverified),
        Value::String(name) if is_name(name) && !name.starts_with(SUBJECT) => Ok(Some(name)),
        _ => Err(Unproven::Claims),
    }
}

fn has_verified_email(oidc: &Oidc, claims: &Value) -> bool {
    // A private Google account stays verified after its owner has lost the address.
    let email = claims["email"].as_str().unwrap_or_default();
    let is_hosted = claims["hd"].is_string() || GOOGLE_ENDINGS.iter().any(|it| email.ends_with(it));
    if oidc.issuer == GOOGLE && !is_hosted {
        return false;
    }
    // Some providers write this flag as a text.
    let verified = &claims["email_verified"];
    verified.is_null() || verified.as_bool() == Some(true) || *verified == "true"
}

/// The groups in some claims, and whether these are all groups of the user.
fn groups<'a>(oidc: &Oidc, claims: &'a Value) -> (Vec<&'a str>, bool) {
    let name = oidc.groups_claim.as_str();
    let (listed, is_there) = match claim(claims, name) {
        Value::Array(listed) => (listed.as_slice(), listed.iter().all(Value::is_string)),
        one => (std::slice::from_ref(one), one.is_string()),
    };
    let groups = listed.iter().filter_map(Value::as_str).collect();
    (groups, is_there && !has_overage(oidc, claims))
}

/// Entra ID sends one of these markers if a user has too many groups for a token.
fn has_overage(oidc: &Oidc, claims: &Value) -> bool {
    let name = oidc.groups_claim.as_str();
    !claims["_claim_names"][name].is_null() || (name == "groups" && claims["hasgroups"] == true)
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
