//! Logins by SCRAM, as users of the access file and with access keys that the operator brings.

use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use millrace_crds::scram::{Salt, ScramHash, ScramVerifier};
use millrace_proto::v1;
use millrace_proto::v1::access_client::AccessClient;

use super::wire::{Wire, batch};
use super::{connect, node};
use crate::access::using;
use crate::support::{Node, channel, topic};

const USERS: &str = "
users: [{name: ann, token: of-ann}]
rights: [{users: [ann], verbs: [publish], topics: [test/events]}]
";
const KEY: &str = "test.partner";

/// Sends a message of SASL. Returns the reply, or the text of the refusal.
async fn say(wire: &mut Wire, message: String) -> Result<String, String> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = wire.call(2, &request).await;
    match response.error_code {
        0 => Ok(String::from_utf8(response.auth_bytes.to_vec()).unwrap()),
        code => Err(format!(
            "{code} {}",
            response.error_message.unwrap().as_str()
        )),
    }
}

/// Sends the first message. Returns the connection and the reply.
async fn begin(node: &Node, hash: ScramHash, name: &str) -> (Wire, String) {
    let mut wire = connect(node).await;
    let handshake = SaslHandshakeRequest::default().with_mechanism(hash.mechanism().into());
    assert_eq!(wire.call(1, &handshake).await.error_code, 0);
    let reply = say(&mut wire, format!("n,,n={name},r=own")).await.unwrap();
    (wire, reply)
}

async fn log_in(
    node: &Node,
    hash: ScramHash,
    (name, password): (&str, &str),
) -> Result<Wire, String> {
    let (mut wire, reply) = begin(node, hash, name).await;
    let [nonce, salt, "i=4096"] = reply.split(',').collect::<Vec<_>>()[..] else {
        panic!("{reply}");
    };
    let salt = Salt(STANDARD.decode(&salt[2..]).unwrap().try_into().unwrap());
    let salted = hash.salted(password.as_bytes(), salt);
    let signed = format!("n={name},r=own,{reply},c=biws,{nonce}");
    let key = hash.sign(&salted, "Client Key");
    let signature = hash.sign(&hash.digest(&key), &signed);
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let last = format!("c=biws,{nonce},p={}", STANDARD.encode(proof));
    let reply = say(&mut wire, last).await?;
    let signature = hash.sign(&hash.sign(&salted, "Server Key"), &signed);
    assert_eq!(reply, format!("v={}", STANDARD.encode(signature)));
    Ok(wire)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_logs_in_by_its_token_and_an_unknown_one_is_answered_alike() {
    let node = node(vec![topic("events", 1)]).await;
    using(&node, USERS);
    let hash = ScramHash::Sha512;
    let mut wire = log_in(&node, hash, ("ann", "of-ann")).await.unwrap();
    assert_eq!(wire.produce("events", 0, batch(&["a"])).await.0, 0);
    for login in [("ann", "guess"), ("eve", "of-ann")] {
        let refused = log_in(&node, hash, login).await.err();
        assert_eq!(
            refused.unwrap(),
            "58 UNAUTHENTICATED: the name or the password is wrong"
        );
    }
    let (mut halfway, _) = begin(&node, hash, "ann").await;
    halfway.send(12, &super::metadata::about(&[])).await;
    assert_eq!(halfway.frame().await, None);

    using(&node, "{}");
    assert_eq!(wire.frame().await, None);

    using(&node, "mode: Open");
    let refused = log_in(&node, hash, ("ann", "of-ann")).await.err().unwrap();
    assert!(refused.contains("SCRAM needs a known user"), "{refused}");
}

/// Brings the access key of the ServiceAccount `test/partner`, as the operator does.
async fn bring(node: &Node, hash: ScramHash, passwords: &[&str]) {
    let keys = |password: &&str| {
        let verifier = ScramVerifier::new(hash, password.as_bytes(), Salt::of(KEY));
        v1::ScramKeys {
            mechanism: hash.mechanism().to_owned(),
            stored_key: verifier.stored_key.into(),
            server_key: verifier.server_key.into(),
        }
    };
    let day = |ahead: i64| {
        let mut time = prost_types::Timestamp::from(SystemTime::now());
        time.seconds += ahead * 86_400;
        v1::DaySigningKey {
            date: time.to_string()[..10].replace('-', ""),
            key: vec![0; 32].into(),
        }
    };
    let keys = vec![v1::ServiceAccountKey {
        id: KEY.to_owned(),
        namespace: "test".to_owned(),
        service_account: "partner".to_owned(),
        days: vec![day(0), day(1)],
        scram: passwords.iter().map(keys).collect(),
    }];
    let control = channel(node.running().addresses().control.to_string()).await;
    let request = v1::SetAccessKeysRequest { keys };
    AccessClient::new(control)
        .set_access_keys(request)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn both_passwords_of_an_access_key_count_until_the_old_one_is_removed() {
    let (node, hash) = (node(vec![topic("events", 1)]).await, ScramHash::Sha256);
    using(&node, "{}");
    bring(&node, hash, &["new", "old"]).await;
    let mut old = log_in(&node, hash, (KEY, "old")).await.unwrap();
    let mut new = log_in(&node, hash, (KEY, "new")).await.unwrap();
    assert_eq!(old.produce("events", 0, batch(&["a"])).await, (0, 0));

    bring(&node, hash, &["new"]).await;

    assert_eq!(old.frame().await, None);
    assert_eq!(new.produce("events", 0, batch(&["b"])).await, (0, 1));
}
