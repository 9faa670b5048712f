//! A user of the provider is one identity, whichever of its claims arrive.

use millrace_crds::access::{AccessFile, Author, Oidc, Verb};
use millrace_types::Address;
use serde_json::{Value, json};

use super::{change, token, trusting};
use crate::access::{Access, Moment};
use crate::issuer::TestKey;
use crate::oidc::MissingClaims;
use crate::principal::{Principal, Proof};
use crate::verifier::Unproven;

fn client(access: &Access, token: &[u8]) -> Result<Principal, Unproven> {
    let principal = access.identify(token, Moment::now())?;
    access.is_over(&principal, Moment::now())?;
    Ok(Principal::clone(&principal))
}

fn person(
    (access, key): &(Access, TestKey),
    claims: &Value,
    user_info: &Value,
) -> Result<Principal, Unproven> {
    let mut claims = claims.clone();
    (claims["aud"], claims["nonce"]) = (json!("page"), json!("n"));
    let user_info = user_info.to_string().into_bytes();
    access.identify_person(&token(key, &claims), &user_info, "n", Moment::now())
}

fn names(principal: Principal) -> String {
    let groups = principal.subject.groups.join(",");
    format!("{} {groups}", principal.user())
}

#[test]
fn deny_matches_the_name_the_subject_and_each_group_before_the_filter() {
    let claims = json!({"email": "ann@b", "groups": ["mq-shop", "temps"]});
    for (entry, is_denied) in [
        ("oidc:ann@b", true),
        ("oidc:sub:7", true),
        ("oidc:group:mq-shop", true),
        ("oidc:group:temps", true),
        ("oidc:temps", true),
        ("oidc:7", false),
        ("oidc:group:ann@b", false),
        ("oidc:sub:temps", false),
        ("temps", false),
    ] {
        let it = trusting(&format!("  groupFilter: [mq-*]\ndeny: ['{entry}']"));
        let expected = is_denied.then_some(Unproven::Denied);
        let of_client = client(&it.0, &token(&it.1, &claims));
        assert_eq!(of_client.err(), expected, "{entry}");
        let of_person = person(&it, &claims, &Value::Null);
        assert_eq!(of_person.err(), expected, "{entry}");
    }
}

#[test]
fn deny_matches_names_and_groups_in_any_case() {
    let claims = json!({"email": "Ann@b", "groups": ["Temps"]});
    for entry in ["ann@b", "ANN@B", "group:temps", "group:TEMPS"] {
        let it = trusting(&format!("deny: ['oidc:{entry}']"));
        let of_client = client(&it.0, &token(&it.1, &claims));
        assert_eq!(of_client, Err(Unproven::Denied), "{entry}");
        assert_eq!(person(&it, &claims, &Value::Null), Err(Unproven::Denied));
        let names = it.0.signed_names(&token(&it.1, &claims));
        assert_eq!(names, Some((Some("oidc:Ann@b".into()), "7".into())));
    }
}

#[test]
fn only_the_token_of_a_client_has_to_fit_into_a_header() {
    let it = trusting("");
    let groups: Vec<String> = (0..500).map(|n| format!("{n:036}")).collect();
    let claims = json!({"email": "a", "groups": groups});
    let found = person(&it, &claims, &Value::Null).unwrap();
    assert_eq!(found.subject.groups.len(), 500);
    let refused = client(&it.0, &token(&it.1, &claims));
    assert_eq!(refused, Err(Unproven::TooLong));
}

#[test]
fn a_denied_name_does_not_return_as_a_subject() {
    let it = trusting("deny: ['oidc:ann@b']");
    let refused = client(&it.0, &token(&it.1, &json!({"sub": "ann@b"})));
    assert_eq!(refused, Err(Unproven::Denied));
    let nameless = person(&it, &json!({"groups": ["g"]}), &json!({"sub": "7"}));
    assert_eq!(nameless, Err(Unproven::NoUserClaim));
    let named = person(&it, &json!({}), &json!({"sub": "7", "email": "ann@b"}));
    assert_eq!(named, Err(Unproven::Denied));
}

#[test]
fn unknown_groups_are_refused_only_if_deny_has_an_entry_for_a_group() {
    let overage = json!({"groups": "src1"});
    for (claims, is_known) in [
        (json!({"groups": []}), true),
        (json!({"groups": "g"}), true),
        (json!({"groups": [], "_claim_names": {"a": "src1"}}), true),
        (json!({}), false),
        (json!({"groups": [{"name": "temps"}]}), false),
        (json!({"_claim_names": overage}), false),
        (json!({"groups": ["g"], "_claim_names": overage}), false),
        (json!({"groups": [], "hasgroups": true}), false),
    ] {
        let (access, key) = trusting("deny: ['oidc:bob@b', 'oidc:sub:8']");
        let token = token(&key, &claims);
        assert_eq!(client(&access, &token).err(), None, "{claims}");
        change(&access, "deny: ['oidc:group:temps']");
        let expected = (!is_known).then_some(Unproven::UnknownGroups);
        assert_eq!(client(&access, &token).err(), expected, "{claims}");
    }
}

#[test]
fn a_new_entry_in_deny_ends_the_logins_that_it_may_match() {
    const FILTER: &str = "  groupFilter: [mq-*]\n";
    let it = trusting(FILTER);
    let login = |groups: Value| {
        let claims = json!({"email": "ann@b", "groups": groups});
        person(&it, &claims, &Value::Null).unwrap()
    };
    let logins = [login(json!(["mq-a"])), login(json!(["mq-a", "temps"]))];
    let (denied, changed) = (Some(Unproven::Denied), Some(Unproven::DenyChanged));
    for (entry, expected) in [
        ("oidc:sub:8", [None, None]),
        ("jti:1", [None, None]),
        ("oidc:sub:7", [denied, denied]),
        ("oidc:group:mq-a", [denied, denied]),
        ("oidc:group:temps", [None, changed]),
    ] {
        change(&it.0, &format!("{FILTER}deny: ['{entry}']"));
        let found = (logins.each_ref()).map(|one| it.0.is_over(one, Moment::now()).err());
        assert_eq!(found, expected, "{entry}");
    }
    assert_eq!(
        it.0.is_over(&login(json!(["choir"])), Moment::now()),
        Ok(())
    );
}

#[test]
fn no_namesake_of_a_manager_becomes_one() {
    let (access, key) = trusting("managers: ['oidc:root', 'oidc:group:platform']");
    for (claims, is_manager) in [
        (json!({"email": "root"}), true),
        (json!({"groups": ["platform"]}), true),
        (json!({"groups": ["root"]}), false),
        (json!({"groups": ["group:platform"]}), false),
        (json!({"email": "platform"}), false),
        (json!({"email": "group:platform"}), false),
    ] {
        let principal = client(&access, &token(&key, &claims)).unwrap();
        assert_eq!(access.is_manager(&principal), is_manager, "{claims}");
    }
}

#[test]
fn user_info_adds_what_the_id_token_lacks() {
    let it = trusting("managers: ['oidc:sub:9']");
    let many: Vec<String> = (0..501).map(|n| format!("g{n}")).collect();
    let ann = json!({"sub": "7", "email": "ann@b", "groups": ["g"]});
    let joiner = json!({"sub": "7", "email": "ann@b", "groups": many});
    for (claims, user_info, expected) in [
        (json!({}), &ann, Ok("oidc:ann@b oidc:g")),
        (json!({"email": "a"}), &ann, Ok("oidc:a oidc:g")),
        (json!({"groups": []}), &ann, Ok("oidc:ann@b ")),
        (json!({"email": "a"}), &Value::Null, Ok("oidc:a ")),
        (json!({"sub": "8"}), &ann, Err(Unproven::NoUserClaim)),
        (json!({"sub": "8", "email": "a"}), &ann, Ok("oidc:a ")),
        (
            json!({}),
            &json!({"sub": "7", "email": "a", "email_verified": false}),
            Err(Unproven::Unverified),
        ),
        (
            json!({"sub": "9"}),
            &json!({"sub": "9", "email": "a", "groups": ["g"]}),
            Ok("oidc:sub:9 oidc:g"),
        ),
        (json!({}), &joiner, Err(Unproven::Groups)),
        (json!({"email": "a"}), &joiner, Ok("oidc:a ")),
        (joiner.clone(), &Value::Null, Err(Unproven::Groups)),
    ] {
        let found = person(&it, &claims, user_info).map(names);
        assert_eq!(found, expected.map(str::to_owned), "{claims} {user_info}");
    }
    let missing = |claims: &Value| it.0.missing_claims(&token(&it.1, claims)).unwrap();
    assert_eq!(missing(&json!({"email": "a"})), MissingClaims::NameOrGroups);
    assert_eq!(missing(&ann), MissingClaims::Nothing);
    let overage = json!({"email": "a", "hasgroups": true});
    assert_eq!(missing(&overage), MissingClaims::Overage);
}

#[test]
fn graph_supplies_the_groups_of_an_overage_and_deny_sees_them() {
    let id = format!("{:036}", 1);
    let overage = json!({"email": "a", "_claim_names": {"groups": "src1"}});
    let (graph, member) = (json!({"value": [id]}), format!("oidc:a oidc:{id}"));
    for (denied, expected) in [
        (format!("{:036}", 2), Ok(member)),
        (id, Err(Unproven::Denied)),
        ("temps".to_owned(), Err(Unproven::UnknownGroups)),
    ] {
        let it = trusting(&format!("deny: ['oidc:group:{denied}']"));
        assert_eq!(person(&it, &overage, &graph).map(names), expected);
    }
    let unasked = person(&trusting(""), &json!({"email": "a"}), &graph);
    assert_eq!(unasked.map(names).as_deref(), Ok("oidc:a "));
}

#[test]
fn of_too_many_groups_those_count_that_the_file_names() {
    let it = trusting("");
    let file = super::FILE.replace("decisions: Operator", "rights: [{groups: ['oidc:g7']}]");
    let file = AccessFile::read(&file, Author::Person).unwrap();
    it.0.replace(it.0.prepare(&file).0);
    for (count, kept) in [(500, 500), (3_000, 1)] {
        let groups: Vec<String> = (0..count).map(|n| format!("g{n}")).collect();
        let user_info = json!({"sub": "7", "groups": groups});
        let found = person(&it, &json!({"email": "a"}), &user_info).unwrap();
        assert_eq!(found.subject.groups.len(), kept);
        assert!(found.subject.groups.iter().any(|group| group == "oidc:g7"));
    }
}

#[test]
fn only_the_claim_hd_proves_a_domain() {
    let it = trusting("  hostedDomains: [shop.test]\n  groupsClaim: hd");
    for (domain, expected) in [
        (json!("shop.test"), Ok("oidc:ann@shop.test oidc:shop.test")),
        (json!("other.test"), Err(Unproven::Domain)),
        (Value::Null, Err(Unproven::Domain)),
    ] {
        let claims = json!({"email": "ann@shop.test", "hd": domain});
        let expected = expected.map(str::to_owned);
        assert_eq!(person(&it, &claims, &Value::Null).map(names), expected);
        assert_eq!(client(&it.0, &token(&it.1, &claims)).map(names), expected);
    }
}

#[test]
fn google_proves_only_the_addresses_that_it_hosts() {
    let google = json!({"issuer": "https://accounts.google.com"});
    let google: Oidc = serde_json::from_value(google).unwrap();
    for (email, domain, expected) in [
        ("ann@shop.test", Some("shop.test"), None),
        ("ann@gmail.com", None, None),
        ("job@shop.iam.gserviceaccount.com", None, None),
        ("ann@shop.test", None, Some(Unproven::Unverified)),
    ] {
        let claims = json!({"email": email, "email_verified": true, "hd": domain});
        let refusal = crate::oidc::name(&google, &claims).err();
        assert_eq!(refusal, expected, "{claims}");
    }
}

#[test]
fn a_home_namespace_follows_the_user_then_the_first_entry_and_grants_nothing() {
    let (access, key) = trusting(
        "homeNamespaces:
- {namespace: shop, groups: ['oidc:z', 'system:authenticated']}
- {namespace: finance, groups: ['oidc:group:a', 'oidc:z'], users: ['oidc:ann']}",
    );
    let queue: Address = "queue/shop/orders".parse().unwrap();
    for (claims, home) in [
        (json!({"groups": ["a", "z"]}), Some("shop")),
        (json!({"groups": ["a"]}), Some("finance")),
        (json!({"groups": ["z"], "email": "ann"}), Some("finance")),
        (json!({"groups": ["ann"], "email": "z"}), None),
    ] {
        let principal = client(&access, &token(&key, &claims)).unwrap();
        assert_eq!(principal.namespace(), home, "{claims}");
        assert!(!access.grants(&principal, Verb::Browse, &queue));
    }
    let account = Principal::service_account("ops", "app", Proof::ServiceAccount);
    assert_eq!(access.with_home(account).namespace(), Some("ops"));
}
