//! Wrong settings, damaged objects, and restores that have to be refused.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::ledger::Timeline;
use millrace_test_kit::minio::SECRET;
use millrace_test_kit::{ports, program};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use super::minio;
use crate::backup::place::{Place, Taken};
use crate::backup::restored;
use crate::backup::traffic::{TOPOLOGY, Traffic};
use crate::given::assert_has;

/// A wrong setting has to be named within this time.
const AT_ONCE: Duration = Duration::from_secs(10);
/// Everything that the code for backups and its libraries can log.
const VERBOSE: [&str; 2] = ["MILLRACE_LOG", "trace,h2=debug"];

/// A wrong setting, and the words that name it.
struct Mistake {
    place: Place,
    variable: Option<[&'static str; 2]>,
    words: &'static str,
}

/// Each wrong secret has the right one in it, so that one search finds all of them.
fn mistakes(good: &Place) -> Result<Vec<Mistake>> {
    let server = good
        .endpoint
        .as_deref()
        .and_then(|it| it.strip_prefix("http://"));
    let server = server.context("the place is in S3")?;
    let url = |url: &str| Place {
        url: url.to_owned(),
        ..good.clone()
    };
    let endpoint = |endpoint| Place {
        endpoint: Some(endpoint),
        ..good.clone()
    };
    let places = [
        (url("s3://absent/main"), "the bucket absent does not exist"),
        (
            url(&format!("s3://user:{SECRET}@backups/main")),
            "URL must not have a user",
        ),
        (url("ftp://backups/main"), "unknown scheme"),
        (
            endpoint(format!("http://user:{SECRET}@{server}")),
            "endpoint must not have a user",
        ),
        (
            endpoint(format!("https://{server}")),
            "does not complete a TLS handshake",
        ),
        (
            endpoint(format!("http://{}", ports::free()?)),
            "cannot be reached",
        ),
    ];
    let variables = [
        (
            ["AWS_SECRET_ACCESS_KEY", "not-never-in-a-log"],
            "the secret access key is wrong",
        ),
        (
            ["AWS_ACCESS_KEY_ID", "nobody"],
            "the access key id is not known",
        ),
        (["AWS_SESSION_TOKEN", SECRET], "the session token is wrong"),
        (["AWS_SECRET_ACCESS_KEY", ""], "AWS_SECRET_ACCESS_KEY"),
    ];
    let places = places.map(|(place, words)| Mistake {
        place,
        variable: None,
        words,
    });
    let variables = variables.map(|(variable, words)| Mistake {
        place: good.clone(),
        variable: Some(variable),
        words,
    });
    Ok(places.into_iter().chain(variables).collect())
}

async fn assert_refused(broker: &Broker, mut create: Command, words: &str) -> Result<()> {
    let began = Instant::now();
    create.args(["--series", "wrong"]);
    let said = program::run(create, "").await?;
    ensure!(
        began.elapsed() < AT_ONCE,
        "{words} took {:?}",
        began.elapsed()
    );
    ensure!(said.code != Some(0), "{said:?}");
    assert_has(&said.stderr, words);
    let status = broker.control("")?.backup_status().await?;
    let failed = status
        .series
        .iter()
        .find_map(|series| series.last_failure.as_ref());
    assert_has(
        &failed
            .with_context(|| format!("no status of: {words}"))?
            .failure,
        words,
    );
    let shown = format!("{said:?} {status:?}");
    ensure!(!shown.contains(SECRET), "{shown}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_setting_is_named_at_once_and_no_secret_is_kept() -> Result<()> {
    let minio = minio().await?;
    let good = Place::of_s3(minio.address(), "main");
    let mut node = Node::new(TOPOLOGY)?;
    node.set_variable(VERBOSE);
    let broker = node.start().await?;
    let traffic = Traffic::start(&broker.client()?);
    for Mistake {
        place,
        variable,
        words,
    } in mistakes(&good)?
    {
        let mut create = place.create(&broker, "")?;
        create.envs(variable.map(|[name, value]| (name, value)));
        assert_refused(&broker, create, words).await?;
    }
    let elsewhere = good.create(&broker, "--region eu-west-1")?;
    assert_refused(
        &broker,
        elsewhere,
        "in the region us-east-1, not in eu-west-1",
    )
    .await?;
    traffic.goes_on().await?;
    let backup = good.back_up(&broker, "").await?;
    let timeline = traffic.stop().await?;
    broker.stop().await?;
    assert_no_secret(&node)?;

    let mut node = Node::new(TOPOLOGY)?;
    node.set_variable(VERBOSE);
    for Mistake {
        place,
        variable,
        words,
    } in mistakes(&good)?
    {
        place.restore_on(&mut node, "latest");
        if let Some(variable) = variable {
            node.set_variable(variable);
        }
        assert_has(&node.must_not_start().await?.log, words);
    }
    good.restore_on(&mut node, "latest");
    let broker = node.start().await?;
    restored::judge(&broker.client()?, &backup, &timeline).await?;
    broker.stop().await?;
    assert_no_secret(&node)
}

/// Searches the logs, the audit logs and the data directory.
fn assert_no_secret(node: &Node) -> Result<()> {
    for (path, content) in files(&node.file(""))? {
        let has_secret = String::from_utf8_lossy(&content).contains(SECRET);
        ensure!(!has_secret, "the secret is in {}", path.display());
    }
    Ok(())
}

/// A backup in a directory, and the stopped broker that has taken it.
struct Stored {
    directory: TempDir,
    place: Place,
    backup: Taken,
    timeline: Timeline,
    original: Node,
}

impl Stored {
    async fn new() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let place = Place::of_directory(directory.path());
        let mut original = Node::new(TOPOLOGY)?.with(["--shards", "2"]);
        let broker = original.start().await?;
        let traffic = Traffic::start(&broker.client()?);
        traffic.goes_on().await?;
        let backup = place.back_up(&broker, "").await?;
        let timeline = traffic.stop().await?;
        broker.stop().await?;
        Ok(Self {
            directory,
            place,
            backup,
            timeline,
            original,
        })
    }

    /// Both `verify` and a restore have to fail with these words. Returns the node that tried.
    async fn assert_fails(&self, words: &str) -> Result<Node> {
        let said = self
            .place
            .run(&format!("verify {}", self.backup.name))
            .await?;
        ensure!(said.code != Some(0), "verify finds no fault: {words}");
        assert_has(&format!("{}{}", said.lines.concat(), said.stderr), words);
        let mut node = Node::new(TOPOLOGY)?;
        self.place.restore_on(&mut node, &self.backup.name);
        let ended = node
            .must_not_start()
            .await
            .with_context(|| words.to_owned())?;
        ensure!(ended.code.is_some_and(|code| code != 0), "{ended:?}");
        assert_has(&ended.log, words);
        Ok(node)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_missing_cut_or_altered_object_is_named_and_nothing_serves() -> Result<()> {
    let stored = Stored::new().await?;
    let objects = files(stored.directory.path())?;
    ensure!(objects.len() >= 9, "{:?}", objects.keys());
    for (path, content) in objects {
        let key = path
            .strip_prefix(stored.directory.path())?
            .display()
            .to_string();
        let mut altered = content.clone();
        altered[content.len() / 2] ^= 1;
        fs::remove_file(&path)?;
        stored.assert_fails(&key).await?;
        fs::write(&path, &content[..content.len() - 1])?;
        stored.assert_fails(&key).await?;
        fs::write(&path, altered)?;
        let mut node = stored.assert_fails(&key).await?;
        fs::write(&path, content)?;

        // The same disk takes the mended backup.
        let broker = node.start().await?;
        restored::judge(&broker.client()?, &stored.backup, &stored.timeline).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_onto_data_is_refused_and_changes_nothing() -> Result<()> {
    let Stored {
        place,
        mut original,
        directory: _directory,
        ..
    } = Stored::new().await?;
    let before = files(&original.data_dir())?;
    place.restore_on(&mut original, "latest");
    let ended = original.must_not_start().await?;
    ensure!(ended.code == Some(13), "{ended:?}");
    assert_has(&ended.log, "empty");
    ensure!(
        files(&original.data_dir())? == before,
        "the data directory has changed"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_later_version_is_refused_before_anything_is_written() -> Result<()> {
    let stored = Stored::new().await?;
    let mut objects = files(stored.directory.path())?.into_iter();
    let (path, manifest) = objects
        .find(|(path, _)| path.ends_with("manifest"))
        .context("none")?;
    let manifest = String::from_utf8(manifest)?;
    // The manifest begins with the SHA-256 of all that follows this value.
    let (opening, rest) = manifest.split_once(": \"").context("no checksum")?;
    for field in ["\"format\": ", "\"feature_level\": "] {
        let later = rest[64..].replace(field, &format!("{field}9"));
        let sum = Sha256::digest(&later);
        let sum = String::from_iter(sum.iter().map(|byte| format!("{byte:02x}")));
        fs::write(&path, format!("{opening}: \"{sum}{later}"))?;
        let mut node = stored.assert_fails("use a later version").await?;
        // The disk still takes a new cluster, which it would not after the begin of a restore.
        node.unset("--restore-from");
        node.unset("--restore-backup");
        node.start().await?;
    }
    Ok(())
}

/// The contents of all files below a directory.
fn files(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            let content = fs::read(&path)?;
            found.insert(path, content);
        }
    }
    Ok(found)
}
