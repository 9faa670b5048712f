//! Access keys of ServiceAccounts, which the operator brings over the control port.

use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use hmac::{Hmac, KeyInit as _, Mac as _};
use millrace_proto::v1;
use millrace_proto::v1::access_client::AccessClient;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tonic::{Code, Response, Status};

use crate::access::using;
use crate::sqs::{ask, done, fifo, json_head, listening};
use crate::sqs_queues::allow;
use crate::support::*;

const ID: &str = "test.partner-key";
const OPERATED: &str = "decisions: Operator\n";

fn mac(key: &[u8], data: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.chain_update(data).finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A node, and the time at which all requests of a test are signed, as `YYYYMMDDTHHMMSSZ`.
struct Signing {
    node: Node,
    time: String,
}

impl Signing {
    async fn start() -> Self {
        let node = Node::with(|config| {
            listening(config);
            config.listeners[0].settings.namespace = "elsewhere".into();
        });
        let node = node.await;
        node.declare(vec![queue("orders")]).await;
        let now = prost_types::Timestamp::from(SystemTime::now());
        let now = prost_types::Timestamp { nanos: 0, ..now };
        let time = now.to_string().replace(['-', ':'], "");
        Self { node, time }
    }

    fn day(&self, password: &str) -> v1::DaySigningKey {
        let date = &self.time[..8];
        v1::DaySigningKey {
            date: date.to_owned(),
            key: mac(format!("AWS4{password}").as_bytes(), date).into(),
        }
    }

    /// The key of the ServiceAccount `test/partner`.
    fn key(&self, passwords: &[&str]) -> v1::ServiceAccountKey {
        v1::ServiceAccountKey {
            id: ID.to_owned(),
            namespace: "test".to_owned(),
            service_account: "partner".to_owned(),
            days: passwords.iter().map(|it| self.day(it)).collect(),
            scram: Vec::new(),
        }
    }

    async fn set(
        &self,
        keys: Vec<v1::ServiceAccountKey>,
    ) -> Result<Response<v1::SetAccessKeysResponse>, Status> {
        let control = channel(self.node.running().addresses().control.to_string()).await;
        let request = v1::SetAccessKeysRequest { keys };
        AccessClient::new(control).set_access_keys(request).await
    }

    /// Makes a signed call. Returns the body of the answer.
    async fn call(&self, password: &str, action: &str, body: Value) -> String {
        let (time, day) = (&self.time, self.day(password));
        let body = body.to_string();
        let canonical = format!(
            "POST\n/\n\nhost:queues.example:9\nx-amz-date:{time}\n\nhost;x-amz-date\n{}",
            hex(&Sha256::digest(&body))
        );
        let scope = format!("{}/any/sqs/aws4_request", day.date);
        let parts = scope.split('/').skip(1);
        let key = parts.fold(day.key.to_vec(), |key, part| mac(&key, part));
        let hash = hex(&Sha256::digest(canonical));
        let signature = mac(&key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}"));
        let head = format!(
            "{}\r\nx-amz-date: {time}\r\nauthorization: AWS4-HMAC-SHA256 Credential={ID}/{scope}, \
             SignedHeaders=host;x-amz-date, Signature={}",
            json_head(action),
            hex(&signature)
        );
        ask(&self.node, &head, &body).await.body
    }

    /// Asks for the queue `orders` of the client's namespace.
    async fn assert_answer(&self, password: &str, expected: &str) {
        let name = json!({ "QueueName": "orders" });
        let answer = self.call(password, "GetQueueUrl", name).await;
        assert!(answer.contains(expected), "{password}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_access_key_is_its_service_account_until_it_is_replaced_denied_or_withdrawn() {
    let it = Signing::start().await;
    it.assert_answer("unchecked", "/test/orders").await;
    using(&it.node, OPERATED);
    it.assert_answer("old", "ServiceUnavailable").await;

    it.set(vec![it.key(&["new", "old"])]).await.unwrap();
    it.assert_answer("old", "/test/orders").await;
    it.assert_answer("new", "/test/orders").await;
    it.set(vec![it.key(&["new"])]).await.unwrap();
    it.assert_answer("old", "SignatureDoesNotMatch").await;
    let (_, metrics) = it.node.get("/metrics").await;
    let refused = r#"millrace_logins_total{method="access_key",result="signature"} 1"#;
    assert!(metrics.contains(refused), "{metrics}");

    using(&it.node, "sameNamespace: Deny");
    it.assert_answer("new", "QueueDoesNotExist").await;
    using(&it.node, &format!("deny: ['jti:{ID}']"));
    it.assert_answer("new", "AccessDenied").await;
    using(&it.node, OPERATED);
    it.assert_answer("new", "/test/orders").await;
    it.set(Vec::new()).await.unwrap();
    it.assert_answer("new", "InvalidClientTokenId").await;
}

/// Celery asks for the count before it sends or receives.
#[tokio::test(flavor = "multi_thread")]
async fn any_right_to_a_queue_allows_a_client_to_count_its_messages() {
    let it = Signing::start().await;
    it.node
        .publish("queue/test/orders", vec![message("a")])
        .await;
    it.set(vec![it.key(&["key"])]).await.unwrap();
    let request = json!({
        "QueueUrl": "http://queues.example:9/test/orders",
        "AttributeNames": ["ApproximateNumberOfMessages"],
    });
    let counted = r#""ApproximateNumberOfMessages":"1""#;
    for (verb, queue, expected) in [
        ("publish", "orders", counted),
        ("consume", "orders", counted),
        ("browse", "other", "QueueDoesNotExist"),
    ] {
        let user = "system:serviceaccount:test:partner";
        let right = format!("{{users: ['{user}'], verbs: [{verb}], queues: [test/{queue}]}}");
        using(&it.node, &format!("sameNamespace: Deny\nrights: [{right}]"));
        let answer = it.call("key", "GetQueueAttributes", request.clone()).await;
        assert!(answer.contains(expected), "{verb}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_take_the_name_of_a_fifo_queue_that_it_does_not_see() {
    let it = Signing::start().await;
    it.node.declare(vec![fifo("steps")]).await;
    allow(&it.node);
    it.set(vec![it.key(&["key"])]).await.unwrap();
    let user = "system:serviceaccount:test:partner";
    let right = format!("{{users: ['{user}'], verbs: [declare], queues: [test/steps.fifo]}}");
    using(&it.node, &format!("sameNamespace: Deny\nrights: [{right}]"));

    let request = json!({"QueueName": "steps.fifo", "Attributes": {"FifoQueue": "true"}});
    let answer = it.call("key", "CreateQueue", request).await;

    assert!(answer.contains("has the same name in SQS"), "{answer}");
}

/// Celery deletes a failed task if it sees no redrive policy.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_sees_the_other_end_of_a_redrive_policy_without_a_right_to_it() {
    let it = Signing::start().await;
    let jobs = queue_with("jobs", |spec| {
        spec.delivery.as_mut().unwrap().max_deliveries = 1;
        spec.dead_letter.get_or_insert_default().queue = "queue/test/orders".into();
    });
    it.node.declare(vec![queue("orders"), jobs]).await;
    it.node.publish("queue/test/jobs", vec![message("a")]).await;
    let of = |queue: &str| json!({"QueueUrl": format!("/test/{queue}"), "AttributeNames": ["All"]});
    let (mut fail, mut receive) = (of("jobs"), of("orders"));
    (fail["VisibilityTimeout"], receive["WaitTimeSeconds"]) = (0.into(), 20.into());
    for _ in 0..2 {
        done(&it.node, "ReceiveMessage", fail.clone()).await;
    }
    it.set(vec![it.key(&["key"])]).await.unwrap();

    let policy =
        json!({"deadLetterTargetArn": "arn:aws:sqs:any:test:orders", "maxReceiveCount": 1});
    let same = json!({"QueueName": "jobs", "Attributes": {"RedrivePolicy": policy.to_string()}});
    for (queue, action, request, expected) in [
        ("jobs", "GetQueueAttributes", of("jobs"), ":test:orders"),
        ("jobs", "GetQueueAttributes", of("orders"), "DoesNotExist"),
        ("jobs", "CreateQueue", same, "/test/jobs"),
        ("orders", "ReceiveMessage", receive, ":test:jobs"),
    ] {
        let user = "system:serviceaccount:test:partner";
        let right = format!("{{users: ['{user}'], verbs: [consume], queues: [test/{queue}]}}");
        using(&it.node, &format!("sameNamespace: Deny\nrights: [{right}]"));
        let answer = it.call("key", action, request).await;
        assert!(answer.contains(expected), "{action}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn to_start_or_cancel_a_move_of_messages_takes_the_right_to_manage() {
    let it = Signing::start().await;
    it.node.has_every_feature().await;
    it.node.declare(vec![queue("other")]).await;
    let messages = vec![message("a"); 300];
    it.node.publish("queue/test/orders", messages).await;
    let order = json!({
        "SourceArn": "arn:aws:sqs:any:test:orders",
        "DestinationArn": "arn:aws:sqs:any:test:other",
        "MaxNumberOfMessagesPerSecond": 1,
    });
    let task = done(&it.node, "StartMessageMoveTask", order.clone()).await;
    it.set(vec![it.key(&["key"])]).await.unwrap();

    using(&it.node, "sameNamespace: Allow");
    let canceled = it.call("key", "CancelMessageMoveTask", task.clone()).await;
    assert!(canceled.contains("AccessDenied"), "{canceled}");
    let started = it.call("key", "StartMessageMoveTask", order).await;
    assert!(started.contains("AccessDenied"), "{started}");

    using(&it.node, "mode: Open");
    let canceled = it.call("key", "CancelMessageMoveTask", task).await;
    assert!(!canceled.contains("AccessDenied"), "{canceled}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_restarts_knows_the_last_good_keys_unless_their_file_is_damaged() {
    let mut it = Signing::start().await;
    it.set(vec![it.key(&["kept"])]).await.unwrap();
    let (mut short, mut nameless) = (it.key(&["other"]), it.key(&["other"]));
    short.days[0].key.truncate(31);
    nameless.service_account.clear();
    for wrong in [short, nameless] {
        let refused = it.set(vec![wrong]).await;
        assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
    let file = it.node.dir.path().join("data/access-keys.json");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);

    it.node.restart().await;
    using(&it.node, OPERATED);
    it.assert_answer("kept", "/test/orders").await;

    std::fs::write(&file, "{").unwrap();
    it.node.restart().await;
    using(&it.node, OPERATED);
    it.assert_answer("kept", "ServiceUnavailable").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn default_rights_are_enough_for_the_calls_by_which_celery_sends_a_task() {
    let it = Signing::start().await;
    using(&it.node, "mode: Enforce");
    it.set(vec![it.key(&["key"])]).await.unwrap();
    let url = "http://queues.example:9/test/orders";
    let task = json!({ "QueueUrl": url, "MessageBody": "task" });
    for (action, body, expected) in [
        ("ListQueues", json!({}), "/test/orders"),
        ("SendMessage", task, "MessageId"),
    ] {
        let answer = it.call("key", action, body).await;
        assert!(answer.contains(expected), "{action}: {answer}");
    }
}
