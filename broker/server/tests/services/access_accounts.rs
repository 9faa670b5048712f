//! Tests what ends the token of a ServiceAccount, what mode `Audit` counts, and what lists say
//! about rights.

use millrace_access::issuer::{TestKey, claims};
use millrace_access::{AccountId, CheckedAccounts, Moment};
use millrace_proto::v1;
use millrace_proto::v1::access_client::AccessClient;
use serde_json::json;
use tonic::Code;

use crate::access::{accepting, consume, enforcing, operator, publish, using};
use crate::elsewhere::QUEUE;
use crate::support::*;

/// A token of the ServiceAccount `test/worker`, with one claim changed.
fn token_with(key: &TestKey, pointer: &str, value: serde_json::Value) -> String {
    let mut claims = claims("test", "worker", Moment::now().wall);
    *claims.pointer_mut(pointer).unwrap() = value;
    key.sign(&claims)
}

async fn refusal_cause(node: &Node, token: &str) -> String {
    let mut consumer = node.consumer().await;
    let refused = consumer.receive(by(token, receive_request(QUEUE, 1))).await;
    let error = assert_refused(refused, Code::Unauthenticated, "UNAUTHENTICATED");
    error.metadata["cause"].clone()
}

fn would_refuse(node: &Node) -> u64 {
    let counts = node.running().cluster().access().would_refuse();
    counts.iter().map(|it| it.count).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_deleted_service_account_ends_with_its_streams() {
    let key = TestKey::elliptic("a");
    let node = enforcing(&accepting(&key, "decisions: Operator\n")).await;
    let token = |uid| token_with(&key, "/kubernetes.io/serviceaccount/uid", json!(uid));
    let (_frames, _, mut replies) = consume(&node, &token("old"), Vec::new()).await;

    let control = node.running().addresses().control.to_string();
    let mut access = AccessClient::new(channel(control).await);
    tokio::spawn(async move {
        let mut request = v1::CheckAccountsRequest::default();
        while let Ok(answer) = access.check_accounts(request).await {
            let accounts = answer.into_inner().accounts.into_iter();
            let (valid, deleted) = accounts.partition(|it| it.uid == "new");
            let wait = Some(seconds(10));
            request = v1::CheckAccountsRequest {
                valid,
                deleted,
                wait,
            };
        }
    });

    assert_eq!(
        detail(&ending(&mut replies).await).metadata["cause"],
        "deleted"
    );
    assert_eq!(refusal_cause(&node, &token("old")).await, "deleted");
    // Not even the first call of an account that this broker has never seen gets through.
    assert_eq!(refusal_cause(&node, &token("older")).await, "deleted");
    assert_eq!(publish(&node, &token("new"), QUEUE).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_was_issued_for_too_long_is_refused() {
    let key = TestKey::elliptic("a");
    let limited = r#"serviceAccounts: {"maxLifetime": "1h", "#;
    let file = accepting(&key, "").replacen("serviceAccounts: {", limited, 1);
    let node = enforcing(&file).await;
    let now = Moment::now().wall;
    assert_eq!(
        publish(&node, &key.token("test", "a", now), QUEUE).await,
        Ok(())
    );
    let long = token_with(&key, "/iat", json!(now - 10));
    assert_eq!(refusal_cause(&node, &long).await, "lifetime");
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_counts_a_stream_that_was_open_before() {
    let node = enforcing("mode: Open").await;
    let (_frames, _, mut replies) = consume(&node, "unknown", Vec::new()).await;
    using(&node, "mode: Audit");
    eventually("the stream is counted", || async {
        would_refuse(&node) > 0
    })
    .await;
    using(&node, "mode: Enforce");
    assert_eq!(ending(&mut replies).await.code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_counts_a_single_call_when_the_operator_has_decided() {
    let key = TestKey::elliptic("a");
    let node = enforcing(&accepting(&key, "mode: Audit\ndecisions: Operator\n")).await;
    operator(&node, |question| question.user.ends_with(":welcome")).await;
    for name in ["welcome", "unwelcome"] {
        let token = key.token("shop", name, Moment::now().wall);
        assert_eq!(publish(&node, &token, QUEUE).await, Ok(()));
    }
    eventually("both calls are decided", || async {
        let decisions = node.running().cluster().access().decisions();
        decisions.len() == 2 && would_refuse(&node) == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_says_that_it_is_filtered_whatever_exists() {
    let key = TestKey::elliptic("a");
    let node = enforcing(&accepting(
        &key,
        "managers: ['system:serviceaccount:ops:admin']",
    ))
    .await;
    for ((home, name), namespace, items, filtered) in [
        (("test", "worker"), "test", 3, false),
        (("test", "worker"), "", 3, true),
        (("shop", "worker"), "test", 0, true),
        (("shop", "worker"), "empty", 0, true),
        (("ops", "admin"), "", 3, false),
    ] {
        let request = v1::ListRequest {
            namespace: namespace.to_owned(),
            ..Default::default()
        };
        let request = by(&key.token(home, name, Moment::now().wall), request);
        let list = node.admin().await.list(request).await.unwrap().into_inner();
        let found = (list.items.len(), list.filtered);
        assert_eq!(found, (items, filtered), "{home} lists {namespace:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_a_known_key_counts_if_the_api_server_accepts_it() {
    let (published, hidden) = (TestKey::elliptic("published"), TestKey::elliptic("hidden"));
    let node = enforcing(&accepting(&published, "decisions: Operator\n")).await;
    let now = Moment::now().wall;
    let of_hidden_key = hidden.token("test", "worker", now);
    let of_second_issuer = token_with(&published, "/iss", json!("rke"));
    let for_others = token_with(&hidden, "/aud", json!("others"));
    let of_another_user = hidden.token("test", "admin", now);
    let forged = TestKey::elliptic("hidden").token("test", "worker", now);
    let early = hidden.token("test", "early", now);
    let (_, reason) = publish(&node, &early, QUEUE).await.unwrap_err();
    assert_eq!(
        reason, "AUTHORIZATION_UNAVAILABLE",
        "no operator has called"
    );

    let control = node.running().addresses().control.to_string();
    let mut access = AccessClient::new(channel(control).await);
    let mut request = v1::ReviewTokensRequest::default();
    access.review_tokens(request.clone()).await.unwrap();
    let refused = forged.clone();
    tokio::spawn(async move {
        while let Ok(answer) = access.review_tokens(request).await {
            let verdict = |token| v1::TokenVerdict {
                user: match token == refused {
                    true => String::new(),
                    false => "system:serviceaccount:test:worker".to_owned(),
                },
                token,
            };
            request = v1::ReviewTokensRequest {
                verdicts: answer
                    .into_inner()
                    .tokens
                    .into_iter()
                    .map(verdict)
                    .collect(),
                wait: Some(seconds(10)),
            };
        }
    });

    for token in [of_hidden_key, of_second_issuer] {
        assert_eq!(publish(&node, &token, QUEUE).await, Ok(()));
    }
    for token in [forged, for_others, of_another_user] {
        assert_eq!(refusal_cause(&node, &token).await, "key");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_restarts_without_the_operator_keeps_rights_and_deleted_accounts() {
    let key = TestKey::elliptic("a");
    let file = accepting(&key, "decisions: Operator\n");
    let mut node = enforcing(&file).await;
    operator(&node, |question| question.user.ends_with(":welcome")).await;
    let token = |name| key.token("shop", name, Moment::now().wall);
    assert_eq!(publish(&node, &token("welcome"), QUEUE).await, Ok(()));
    let deleted = token_with(&key, "/kubernetes.io/serviceaccount/uid", json!("old"));
    assert_eq!(publish(&node, &deleted, QUEUE).await, Ok(()));
    let (namespace, uid) = ("test".to_owned(), "old".to_owned());
    node.running()
        .cluster()
        .access()
        .note_accounts(&CheckedAccounts {
            valid: Vec::new(),
            deleted: vec![AccountId { namespace, uid }],
        });

    node.restart().await;
    using(&node, &file);

    assert_eq!(refusal_cause(&node, &deleted).await, "deleted");
    let access = node.running().cluster().access();
    eventually("the kept rights count", || async {
        access.kept_decisions(Moment::now()).has_rights()
    })
    .await;
    assert_eq!(publish(&node, &token("welcome"), QUEUE).await, Ok(()));
}
