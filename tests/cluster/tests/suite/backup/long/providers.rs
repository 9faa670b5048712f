//! Azure by its emulator Azurite. For Google, MinIO stands in without a login: it has the same XML
//! requests, and fake-gcs-server takes those uploads only by signed URLs.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use millrace_cluster_tests::{cache, npm};
use millrace_test_kit::broker::Node;
use millrace_test_kit::minio::{BUCKET, KEY_ID, REGION, SECRET};
use millrace_test_kit::process::Process;
use millrace_test_kit::wait::until;
use millrace_test_kit::{ports, program};
use serde_json::json;
use tokio::net::TcpStream;

use super::super::place::Place;
use super::super::restored;
use super::super::traffic::{LIMIT, TOPOLOGY, Traffic};

const SCRIPTS: &str = "tests/cluster/azurite";
const ACCOUNT: &str = "tests";
const ACCOUNT_KEY: &str = "bmV2ZXItaW4tYS1sb2c=";

/// Makes a backup and an increment, prunes, verifies and restores.
async fn round_trip(place: &Place, options: &str) -> Result<()> {
    let mut node = Node::new(TOPOLOGY)?;
    let broker = node.start().await?;
    let traffic = Traffic::start(&broker.client()?);
    traffic.goes_on().await?;
    let first = place.back_up(&broker, options).await?;
    let backup = place
        .back_up(&broker, &format!("{options} --keep-last 1"))
        .await?;
    let timeline = traffic.stop().await?;
    drop((broker, node));

    assert_eq!(backup.run.failure, "");
    assert_eq!(place.list().await?, [backup.name.as_str()]);
    let pruned = place.run(&format!("show {}", first.name)).await?;
    ensure!(pruned.code == Some(4), "{pruned:?}");
    place.succeed("verify").await?;
    restored::on_one_broker(place, &backup, &timeline).await?;
    Ok(())
}

fn put(url: &str, body: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args("-q -sS --fail-with-body --noproxy * -X PUT".split(' '));
    curl.args([url, "--data-binary", body]);
    curl
}

fn signed(mut curl: Command) -> Command {
    curl.args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3")]);
    curl.args(["--user", &format!("{KEY_ID}:{SECRET}")]);
    curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl
}

#[tokio::test(flavor = "multi_thread")]
async fn azurite_keeps_backups_with_a_key_and_with_a_sas_token() -> Result<()> {
    let install = async |folder: &Path| {
        let line = "install --prefix . --ignore-scripts azurite@3.38.0";
        program::succeed(npm::command(folder, line)).await
    };
    let folder = cache::prepared("azurite", &[SCRIPTS], install).await?;
    let (home, address) = (tempfile::tempdir()?, ports::free()?);
    let mut azurite = Command::new("node");
    azurite
        .arg(folder.join("node_modules/azurite/dist/src/blob/main.js"))
        .args(["--disableTelemetry", "--inMemoryPersistence", "--silent"])
        .args(["--blobHost", &address.ip().to_string()])
        .args(["--blobPort", &address.port().to_string()])
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("APPLICATION_INSIGHTS_NO_STATSBEAT", "true")
        .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{ACCOUNT_KEY}"));
    let _azurite = Process::spawn(azurite.current_dir(&home).stdout(Stdio::null()))?;
    until("Azurite to listen", LIMIT, async || {
        Ok(TcpStream::connect(address).await.ok())
    })
    .await?;

    let mut sign = Command::new("node");
    sign.arg(cache::source(SCRIPTS).join("sas.mjs"))
        .args([ACCOUNT, ACCOUNT_KEY, BUCKET]);
    let sas = program::run(sign, "").await?.lines;
    let endpoint = format!("http://{address}/{ACCOUNT}");
    program::succeed(put(
        &format!("{endpoint}/{BUCKET}?restype=container&{}", sas[0]),
        "",
    ))
    .await?;
    let place = |variable, value: &str| Place {
        url: format!("az://{BUCKET}/{variable}"),
        endpoint: Some(endpoint.clone()),
        login: Some((variable, value.to_owned())),
    };
    let wrong = place("AZURE_STORAGE_KEY", "d3Jvbmc=").run("list").await?;
    ensure!(
        wrong.stderr.contains("does not accept the credentials"),
        "{wrong:?}"
    );
    round_trip(&place("AZURE_STORAGE_KEY", ACCOUNT_KEY), "").await?;
    round_trip(&place("AZURE_STORAGE_SAS_TOKEN", &sas[1]), "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requests_for_google_keep_backups() -> Result<()> {
    let minio = super::minio().await?;
    let endpoint = format!("http://{}", minio.address());
    let public = json!({ "Version": "2012-10-17", "Statement": [{
        "Effect": "Allow", "Principal": "*", "Action": "s3:*",
        "Resource": [format!("arn:aws:s3:::{BUCKET}"), format!("arn:aws:s3:::{BUCKET}/*")],
    }] });
    program::succeed(signed(put(
        &format!("{endpoint}/{BUCKET}?policy="),
        &public.to_string(),
    )))
    .await?;
    let key = r#"{"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#;
    let place = Place {
        url: format!("gs://{BUCKET}/main"),
        endpoint: Some(endpoint),
        login: Some(("GOOGLE_SERVICE_ACCOUNT_KEY", key.to_owned())),
    };
    round_trip(&place, "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_with_object_lock_takes_the_checksums() -> Result<()> {
    let minio = super::minio().await?;
    let mut create = signed(put(&format!("http://{}/locked", minio.address()), ""));
    create.args(["-H", "x-amz-bucket-object-lock-enabled: true"]);
    program::succeed(create).await?;
    let mut place = Place::of_s3(minio.address(), "");
    place.url = "s3://locked".into();
    round_trip(&place, "--checksums").await
}
