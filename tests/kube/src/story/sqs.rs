//! Tests the port for clients of Amazon SQS, while the cluster refuses clients without a token.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::access::GUARDED;
use crate::case::{Case, Need, Verdict};
use crate::forward::Forward;
use crate::wait;
use crate::world::{CLUSTER, SHOP, SYSTEM, World};

/// Time limit until all brokers have restarted with the port.
const LISTENING_LIMIT: Duration = Duration::from_secs(300);
/// Port of the Service. Pods have another one.
const PORT: u16 = 9400;
/// Time limit from a change of a Secret to its effect.
const KEY_LIMIT: Duration = Duration::from_secs(60);
/// Name of the ServiceAccount, of its Secret and of its RoleBinding.
const PARTNER: &str = "partner";
/// Beginning of all passwords, which no log, event or status may show.
const PLANTED: &str = "planted-7c41e9";

pub(super) const CASES: &[Case] = &[
    Case {
        name: "an SDK for Amazon SQS logs in with the token of a ServiceAccount",
        need: Need::None,
        run: logged_in,
    },
    Case {
        name: "an access key for Amazon SQS is its ServiceAccount until its Secret is deleted",
        need: Need::None,
        run: keyed,
    },
];

fn logged_in(world: &mut World) -> Result<Verdict> {
    let patch = json!({ "spec": { "listeners": { "sqs": { "port": PORT } } } }).to_string();
    let object = format!("brokercluster/{CLUSTER}");
    let patch = ["patch", "-n", SHOP, &object, "--type=merge", "-p", &patch];
    world.shell.kubectl(&patch)?;
    let audience = format!("--audience=millrace.dev/{SHOP}/{CLUSTER}");
    let token = ["create", "token", "default", "-n", SHOP, &audience];
    let token = world.shell.kubectl(&token)?;
    let token = token.trim();
    wait::until_true("a token gets an access key", LISTENING_LIMIT, || {
        let answer = login(world, token)?;
        ensure!(
            answer.contains(&format!("<SessionToken>{token}<")),
            "{answer}"
        );
        Ok(true)
    })?;
    let refused = login(world, "invented")?;
    ensure!(refused.contains("<Code>InvalidIdentityToken<"), "{refused}");
    Ok(Verdict::Holds)
}

/// Logs in as SDKs do, and returns the answer.
fn login(world: &World, token: &str) -> Result<String> {
    let form = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleSessionName=a&RoleArn=any\
         &WebIdentityToken={token}"
    );
    post(world, "", &form)
}

fn keyed(world: &mut World) -> Result<Verdict> {
    let kubectl = |line: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        world.shell.kubectl(&arguments)
    };
    kubectl(&format!("create serviceaccount -n {SHOP} {PARTNER}"))?;
    kubectl(&format!(
        "create rolebinding -n {SHOP} {PARTNER} --clusterrole=millrace-manager \
         --serviceaccount={SHOP}:{PARTNER}"
    ))?;
    let has_event = |reason: &str| {
        let look = format!("get events -n {SHOP} -o name --field-selector=reason={reason}");
        wait::until_true(reason, KEY_LIMIT, || Ok(!kubectl(&look)?.trim().is_empty()))
    };
    let (old, new) = (&format!("{PLANTED}-old-one"), &format!("{PLANTED}-new-one"));

    set_passwords(world, &json!({ "password": PLANTED }))?;
    has_event("AccessKeyUnusable")?;
    set_passwords(world, &json!({ "password": new, "previous-password": old }))?;
    has_event("AccessKeyAccepted")?;
    purge_until(world, old, "200 OK")?;
    set_passwords(world, &json!({ "password": new, "previous-password": "" }))?;
    purge_until(world, old, "SignatureDoesNotMatch")?;
    purge_until(world, new, "200 OK")?;
    kubectl(&format!("delete -n {SHOP} secret/{PARTNER}"))?;
    purge_until(world, new, "InvalidClientTokenId")?;

    let logs = "-l app.kubernetes.io/name=millrace --tail=-1";
    let audit = kubectl(&format!("logs -n {SHOP} {logs}"))?;
    let named = format!(r#""token_id":"{SHOP}.{PARTNER}""#);
    ensure!(audit.contains(&named), "the audit log has no {named}");
    let operator = kubectl(&format!("logs -n {SYSTEM} {logs}"))?;
    let objects = kubectl(&format!("get -n {SHOP} events,brokerclusters,cm -o json"))?;
    for text in [audit, operator, objects] {
        let line = text.lines().find(|line| line.contains(PLANTED));
        ensure!(line.is_none(), "a password is shown: {line:?}");
    }
    kubectl(&format!("delete -n {SHOP} sa,rolebinding {PARTNER}"))?;
    Ok(Verdict::Holds)
}

fn set_passwords(world: &World, passwords: &Value) -> Result<()> {
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": PARTNER,
            "labels": { "millrace.dev/credentials": CLUSTER },
            "annotations": { "millrace.dev/service-account": PARTNER },
        },
        "stringData": passwords,
    });
    world.shell.apply(SHOP, &secret.to_string()).map(drop)
}

/// Purges a queue, which only a RoleBinding allows, until the answer has the expected text.
fn purge_until(world: &World, password: &str, expected: &str) -> Result<()> {
    let form = format!("Action=PurgeQueue&QueueUrl=http://{CLUSTER}/{SHOP}/{GUARDED}");
    wait::until_true(expected, KEY_LIMIT, || {
        let answer = post(world, &signature(password, &form)?, &form)?;
        ensure!(answer.contains(expected), "{answer}");
        Ok(true)
    })
}

/// The headers that sign a request by AWS Signature Version 4.
fn signature(password: &str, form: &str) -> Result<String> {
    let time = jiff::Timestamp::now()
        .strftime("%Y%m%dT%H%M%SZ")
        .to_string();
    let scope = format!("{}/eu-west-1/sqs/aws4_request", &time[..8]);
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let body = hex(&Sha256::digest(form));
    let request =
        format!("POST\n/\n\nhost:{CLUSTER}\nx-amz-date:{time}\n\nhost;x-amz-date\n{body}");
    let request = hex(&Sha256::digest(request));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
    let mut key = format!("AWS4{password}").into_bytes();
    for part in scope.split('/').chain([text.as_str()]) {
        let mac = Hmac::<Sha256>::new_from_slice(&key).map_err(anyhow::Error::msg)?;
        key = mac.chain_update(part).finalize().into_bytes().to_vec();
    }
    let digits = hex(&key);
    Ok(format!(
        "x-amz-date: {time}\r\nauthorization: AWS4-HMAC-SHA256 \
         Credential={SHOP}.{PARTNER}/{scope}, SignedHeaders=host;x-amz-date, Signature={digits}\r\n"
    ))
}

/// Sends a form with further headers, and returns the answer.
fn post(world: &World, headers: &str, form: &str) -> Result<String> {
    let forward = Forward::to(&world.shell, SHOP, &format!("service/{CLUSTER}"), PORT)?;
    let mut socket = TcpStream::connect(("127.0.0.1", forward.port()))?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    write!(
        socket,
        "POST / HTTP/1.1\r\nhost: {CLUSTER}\r\nconnection: close\r\n{headers}\
         content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n{form}",
        form.len()
    )?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}
