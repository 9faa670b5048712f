//! Tests credentials and rights through the functions that the cluster API uses.

use millrace_types::Address;
use serde_json::json;

use super::*;
use crate::issuer::{AUDIENCE, ISSUER, TestKey};
use millrace_crds::access::Author;

const WALL: u64 = 1_800_000_000;

fn at(start: Instant, seconds: u64) -> Moment {
    Moment {
        clock: start + Duration::from_secs(seconds),
        wall: WALL + seconds,
    }
}

fn using(access: &Access, file: &str) {
    let file = AccessFile::read(file, Author::Person).unwrap();
    let (policy, complaints) = access.prepare(&file);
    assert_eq!(complaints, []);
    access.replace(policy);
}

/// A file that accepts tokens signed by this key.
fn accepting(key: &TestKey, more: &str) -> String {
    let accounts = json!({
        "audiences": [AUDIENCE],
        "issuers": [{ "issuer": ISSUER, "keys": { "keys": [key.public()] } }],
    });
    format!("serviceAccounts: {accounts}\n{more}")
}

fn look(access: &Access, principal: &Principal, verb: Verb, address: &str, now: Moment) -> Look {
    let address: Address = address.parse().unwrap();
    access.look(principal, (verb, &address, Names::Asked), now)
}

#[test]
fn a_service_account_uses_its_own_namespace_unless_the_file_forbids_it() {
    let start = Instant::now();
    let access = Access::open([1; 32], start);
    assert_eq!(access.mode(), Mode::Open);
    let key = TestKey::elliptic("a");
    let token = key.token("shop", "billing", WALL);
    using(&access, &accepting(&key, ""));
    let principal = access.identify(token.as_bytes(), at(start, 0)).unwrap();
    let may = |verb, address| look(&access, &principal, verb, address, at(start, 0));
    assert!(matches!(
        may(Verb::Publish, "queue/shop/a"),
        Look::Allowed(Grounds::Namespace)
    ));
    assert!(matches!(
        may(Verb::Consume, "topic/shop/a"),
        Look::Allowed(Grounds::Namespace)
    ));
    assert!(matches!(
        may(Verb::Browse, "queue/shop/a"),
        Look::Allowed(Grounds::Namespace)
    ));
    assert!(matches!(may(Verb::Manage, "queue/shop/a"), Look::Refused));
    assert!(matches!(may(Verb::Publish, "queue/other/a"), Look::Refused));
    using(&access, &accepting(&key, "sameNamespace: Deny\n"));
    assert!(matches!(may(Verb::Publish, "queue/shop/a"), Look::Refused));
    let manager = "managers: ['system:serviceaccount:shop:billing']\n";
    using(&access, &accepting(&key, manager));
    assert!(matches!(
        may(Verb::Manage, "queue/other/a"),
        Look::Allowed(Grounds::Manager)
    ));
}

#[test]
fn the_own_namespace_includes_declare_only_with_a_listener_whose_clients_declare() {
    let (start, key) = (Instant::now(), TestKey::elliptic("a"));
    let principal = Principal::service_account("shop", "billing", Proof::ServiceAccount);
    for (listener, more, is_allowed) in [
        ("sqs", "", false),
        ("kafka", "", true),
        ("kafkasingle", "", true),
        ("amqp", "", true),
        ("amqp", "sameNamespace: Deny", false),
    ] {
        let access = Access::open([1; 32], start);
        access.add_listener(ListenerKind::named(listener).unwrap());
        using(&access, &accepting(&key, more));
        let may = |verb, address| {
            let look = look(&access, &principal, verb, address, at(start, 0));
            matches!(look, Look::Allowed(_))
        };
        assert_eq!(may(Verb::Declare, "topic/shop/a"), is_allowed, "{listener}");
        assert!(!may(Verb::Declare, "topic/other/a"));
        assert!(!may(Verb::Manage, "topic/shop/a"));
    }
}

#[test]
fn rights_to_consumer_groups_are_apart_from_those_to_queues_and_topics() {
    let access = Access::open([1; 32], Instant::now());
    using(
        &access,
        "rights:
- {users: [ann], verbs: [consume], consumerGroups: ['shop/a/*']}
- {users: [bob], verbs: [consume], queues: ['*/*'], topics: ['*/*']}",
    );
    let account = "system:serviceaccount:shop:app";
    for (user, verb, namespace, name, is_allowed) in [
        ("ann", Verb::Consume, "shop", "a/b c\n", true),
        ("ann", Verb::Consume, "shop", "b", false),
        ("ann", Verb::Consume, "bank", "a/b", false),
        ("ann", Verb::Manage, "shop", "a/b", false),
        ("bob", Verb::Consume, "shop", "a/b", false),
        (account, Verb::Consume, "shop", "", true),
        (account, Verb::Browse, "shop", "b", true),
        (account, Verb::Manage, "shop", "b", false),
        (account, Verb::Consume, "bank", "b", false),
    ] {
        let principal = Principal::new(user, Vec::new(), Proof::UserToken);
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        let group = crate::ConsumerGroup { namespace, name };
        let found = access.grants(&principal, verb, &group);
        assert_eq!(found, is_allowed, "{user} {verb:?} {group}");
    }
}

#[test]
fn a_token_ends_a_minute_late_or_when_it_is_denied() {
    let start = Instant::now();
    let access = Access::open([1; 32], start);
    let key = TestKey::elliptic("a");
    let token = key.token("shop", "billing", WALL);
    using(&access, &accepting(&key, ""));
    let principal = access.identify(token.as_bytes(), at(start, 0)).unwrap();
    assert_eq!(access.is_over(&principal, at(start, 3_659)), Ok(()));
    assert_eq!(
        access.is_over(&principal, at(start, 3_660)),
        Err(Unproven::Expired)
    );
    for denied in ["jti:id-of-billing", "system:serviceaccount:shop:billing"] {
        using(&access, &accepting(&key, &format!("deny: ['{denied}']\n")));
        assert_eq!(
            access.is_over(&principal, at(start, 0)),
            Err(Unproven::Denied)
        );
    }
}

#[test]
fn tokens_are_accepted_longer_only_while_the_api_server_is_away() {
    let start = Instant::now();
    let access = Access::open([1; 32], start);
    let key = TestKey::elliptic("a");
    let token = key.token("shop", "billing", WALL);
    using(&access, &accepting(&key, "decisions: Operator\n"));
    let principal = access.identify(token.as_bytes(), at(start, 0)).unwrap();
    let over = |seconds| access.is_over(&principal, at(start, seconds));
    assert_eq!(over(5 * 3_600 + 59), Ok(()));
    assert_eq!(over(5 * 3_600 + 60), Err(Unproven::Expired));
    // A token that was issued a moment ago shows that the API server works.
    let fresh = key.token("shop", "other", WALL + 4_000);
    access.identify(fresh.as_bytes(), at(start, 4_000)).unwrap();
    assert_eq!(over(4_000), Err(Unproven::Expired));
    using(&access, &accepting(&key, "decisions: File\n"));
    assert_eq!(
        over(5 * 3_600),
        Err(Unproven::Expired),
        "nobody can tell without the operator"
    );
}

#[test]
fn an_access_key_leads_to_its_secret_and_user() {
    let access = Access::open([1; 32], Instant::now());
    assert!(access.signer("AK1").is_none());
    using(
        &access,
        "users: [{name: ann, accessKey: {id: AK1, secret: s3cret}}]",
    );
    let signer = access.signer("AK1").unwrap();
    assert!(matches!(&signer.secret, SigningSecret::Whole(it) if it.reveal() == "s3cret"));
    assert_eq!(signer.principal.user(), "ann");
    assert!(access.signer("AK2").is_none());
}

#[test]
fn users_that_could_pass_for_others_are_refused() {
    let access = Access::open([1; 32], Instant::now());
    for (users, field) in [
        (
            "[{name: 'system:serviceaccount:a:b', token: x}]",
            "users[0].name",
        ),
        ("[{name: ann}]", "users[0]"),
        ("[{name: ann, token: x}, {name: bob, token: x}]", "users[1]"),
        (
            "[{name: a, accessKey: {id: K, secret: s}}, {name: b, accessKey: {id: K, secret: t}}]",
            "users[1].accessKey.id",
        ),
    ] {
        let file = AccessFile::read(&format!("users: {users}"), Author::Person).unwrap();
        let (_, complaints) = access.prepare(&file);
        assert_eq!(complaints[0].field, field);
    }
}

#[tokio::test]
async fn the_operator_is_asked_for_the_namespace_first_and_then_for_the_name() {
    let access = Access::open([1; 32], Instant::now());
    using(
        &access,
        "decisions: Operator\nusers: [{name: ann, token: x}]",
    );
    let ann = access.identify(b"x", Moment::now()).unwrap();
    let may = || look(&access, &ann, Verb::Consume, "queue/shop/a", Moment::now());
    for (name, allowed) in [(None, false), (Some("a".to_owned()), true)] {
        let Look::Asked {
            was_allowed,
            answered,
        } = may()
        else {
            panic!("the right is not known yet");
        };
        assert!(!was_allowed);
        let questions = access.questions(Duration::ZERO).await;
        assert_eq!(questions.len(), 1);
        assert_eq!(questions[0].name, name);
        let before = access.revision();
        access.decide(questions[0].clone(), allowed, Moment::now());
        assert_eq!(access.revision(), before, "no right was withdrawn");
        answered.wait().await;
    }
    assert!(matches!(may(), Look::Allowed(Grounds::Operator)));
    let address: Address = "queue/shop/a".parse().unwrap();
    let question = Question::about(&ann.subject, Verb::Consume, &address).of_name("a");
    let before = access.revision();
    access.decide(question, false, Moment::now());
    assert!(access.revision() > before);
    assert!(matches!(may(), Look::Refused));
}

#[test]
fn a_certificate_is_denied_however_its_serial_number_is_written() {
    let start = Instant::now();
    let access = Access::open([1; 32], start);
    let ann = Principal {
        serial: Some("0abc".to_owned()),
        ..Principal::new("tls:ann", Vec::new(), Proof::Certificate)
    };
    for serial in ["0abc", "0ABC", "00:0a:bc", "abc"] {
        using(&access, &format!("deny: ['serial:{serial}']\n"));
        let found = access.is_over(&ann, at(start, 0));
        assert_eq!(found, Err(Unproven::Denied), "{serial}");
    }
    using(&access, "deny: ['serial:abc0']\n");
    assert_eq!(access.is_over(&ann, at(start, 0)), Ok(()));
}

#[test]
fn a_certificate_ends_on_time_while_the_api_server_is_away() {
    let start = Instant::now();
    let access = Access::open([1; 32], start);
    let key = TestKey::elliptic("a");
    using(&access, &accepting(&key, "decisions: Operator\n"));
    let over = |proof, seconds| {
        let principal = Principal {
            until: Some(WALL + 3_600),
            ..Principal::service_account("shop", "billing", proof)
        };
        access.is_over(&principal, at(start, seconds))
    };
    assert_eq!(over(Proof::ServiceAccount, 3_660), Ok(()));
    assert_eq!(over(Proof::Certificate, 3_659), Ok(()));
    assert_eq!(over(Proof::Certificate, 3_660), Err(Unproven::Expired));
}

#[test]
fn a_right_outlasts_a_restart_only_within_its_time_and_never_a_newer_refusal() {
    let start = Instant::now();
    let started = || {
        let access = Access::open([1; 32], start);
        using(&access, "decisions: Operator\nfailStaticFor: 1h");
        access
    };
    let principal = Principal::service_account("finance", "billing", Proof::ServiceAccount);
    let address: Address = "queue/shop/a".parse().unwrap();
    let question = |verb| Question::about(&principal.subject, verb, &address);
    let may = |access: &Access, verb, seconds| {
        let found = look(access, &principal, verb, "queue/shop/a", at(start, seconds));
        matches!(found, Look::Allowed(_))
    };
    let before = started();
    for (verb, allowed) in [
        (Verb::Publish, true),
        (Verb::Consume, true),
        (Verb::Consume, false),
    ] {
        before.decide(question(verb), allowed, at(start, 100));
    }
    let kept = before.kept_decisions(at(start, 0));

    let after = started();
    assert!(!may(&after, Verb::Publish, 1_000));
    assert_eq!(after.restore_rights(&kept, at(start, 1_000)), 1);
    assert!(may(&after, Verb::Publish, 1_000) && !may(&after, Verb::Consume, 1_000));
    assert!(may(&after, Verb::Publish, 3_699) && !may(&after, Verb::Publish, 3_700));
    let again = after.kept_decisions(at(start, 1_000));
    for seconds in [50, 3_700] {
        assert_eq!(started().restore_rights(&again, at(start, seconds)), 0);
    }

    let refused = started();
    refused.decide(question(Verb::Publish), false, at(start, 999));
    assert_eq!(refused.restore_rights(&kept, at(start, 1_000)), 0);
}
