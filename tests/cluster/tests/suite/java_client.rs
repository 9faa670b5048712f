//! Millrace's own client for Java: its tests, which start brokers, and programs that use its jar.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::Result;
use millrace_cluster_tests::java;
use millrace_test_kit::program;

use crate::tasks::{self, Stage};

#[tokio::test(flavor = "multi_thread")]
async fn the_java_client_passes_its_tests() -> Result<()> {
    java::test_client().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_jar_of_the_java_client_does_the_tasks() -> Result<()> {
    let folder = java::client().await?;
    let (stage, place) = (Stage::new().await?, tempfile::tempdir()?);
    let class_path = class_path(&folder, place.path())?;
    let readme = place.path().join("Billing.java");
    fs::write(&readme, stage.readme_program("java")?)?;
    let mut javac = Command::new("javac");
    javac
        .args(["-Xlint:all,-path", "-Werror", "-d"])
        .arg(place.path());
    javac.arg(tasks::source("Tasks.java")).arg(readme);
    javac.env("CLASSPATH", &class_path);
    program::succeed(javac).await?;
    let [tasks, readme] = ["Tasks", "Billing"].map(|class| {
        let mut java = Command::new("java");
        java.arg(class).env("CLASSPATH", &class_path);
        java
    });
    stage.run(tasks, Some(readme)).await
}

/// The folder `classes`, the client's jar, and its dependencies without the optional one.
fn class_path(build: &Path, classes: &Path) -> Result<OsString> {
    let mut paths = vec![classes.to_path_buf()];
    for entry in fs::read_dir(build)?.chain(fs::read_dir(build.join("dependency"))?) {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_left_out = name.starts_with("opentelemetry-") || name.ends_with("-sources.jar");
        if name.ends_with(".jar") && !is_left_out {
            paths.push(entry.path());
        }
    }
    Ok(env::join_paths(paths)?)
}
