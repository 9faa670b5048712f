//! Runs the usual linter of each language on scripts and test programs. Every file is checked,
//! except those that `tests/lint/exempt.txt` names. `tests/lint` also has the linters' settings.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::python::Environment;
use millrace_cluster_tests::{cache, java, npm};
use millrace_test_kit::program;

#[tokio::test]
async fn shell_scripts_pass_shellcheck() -> Result<()> {
    let is_script = |file: &str, first_line: &str| {
        file.ends_with(".sh") || (first_line.starts_with("#!") && first_line.ends_with("sh"))
    };
    let files = checked(is_script).await?;
    ensure!(files.iter().any(|file| file == ".ci/run"), "{files:?}");
    lint("shellcheck", "--external-sources", &files).await
}

#[tokio::test]
async fn python_programs_pass_ruff_and_mypy() -> Result<()> {
    let is_python = |file: &str, first_line: &str| {
        file.ends_with(".py") || (first_line.starts_with("#!") && first_line.contains("python"))
    };
    let files = checked(is_python).await?;
    let python = Environment::Default.interpreter().await?;
    for linter in [
        "-m ruff check --no-cache --config tests/lint/ruff.toml",
        "-m ruff format --no-cache --config tests/lint/ruff.toml --check",
    ] {
        lint(&python, linter, &files).await?;
    }
    // One by one, because mypy refuses two programs of the same name. Without a cache, each run
    // would analyse the standard library again, which takes seconds.
    let analysed = tempfile::tempdir()?;
    for file in files {
        let mut mypy = Command::new(&python);
        mypy.current_dir(cache::source(""));
        mypy.args("-m mypy --strict --ignore-missing-imports --cache-dir".split(' '));
        mypy.arg(analysed.path()).arg(file);
        program::succeed(mypy).await?;
    }
    Ok(())
}

#[tokio::test]
async fn go_programs_pass_gofmt_and_vet() -> Result<()> {
    let files = checked(|file, _| file.ends_with(".go")).await?;
    let packages: BTreeSet<_> = files.iter().map(|it| Path::new(it).parent()).collect();
    for package in packages.into_iter().flatten() {
        let mut vet = Command::new("go");
        vet.current_dir(cache::source("").join(package)).arg("vet");
        program::succeed(vet).await?;
    }
    if files.is_empty() {
        return Ok(());
    }
    super::go_is_formatted(&files).await
}

#[tokio::test]
async fn node_programs_pass_eslint_and_prettier() -> Result<()> {
    let endings = [".js", ".cjs", ".mjs", ".ts"];
    let files = checked(|file, _| endings.iter().any(|end| file.ends_with(end))).await?;
    // The settings import packages, which Node searches beside them.
    let packages = npm::packages().await?;
    let settings = tempfile::Builder::new()
        .suffix(".mjs")
        .tempfile_in(&packages)?;
    fs::copy(cache::source("tests/lint/eslint.config.mjs"), &settings)?;
    let programs = packages.join("node_modules/.bin");
    let mut eslint = Command::new(programs.join("eslint"));
    eslint.current_dir(cache::source(""));
    eslint.args(["--max-warnings", "0", "--config"]);
    eslint.arg(settings.path()).args(&files);
    program::succeed(eslint).await?;
    let prettier = programs.join("prettier");
    lint(prettier, "--print-width 100 --check", &files).await
}

#[tokio::test]
async fn java_programs_pass_checkstyle() -> Result<()> {
    let files = checked(|file, _| file.ends_with(".java")).await?;
    if files.is_empty() {
        return Ok(());
    }
    let project = tempfile::tempdir()?;
    let pom = project.path().join("pom.xml");
    fs::copy(cache::source("tests/lint/pom.xml"), pom)?;
    for file in files {
        let copy = project.path().join("src/main/java").join(&file);
        fs::create_dir_all(copy.parent().context("a file is in a directory")?)?;
        fs::copy(cache::source(&file), copy)?;
    }
    // A quiet Maven would count the violations without naming them.
    let goal = "checkstyle:check \
                -Dorg.slf4j.simpleLogger.log.org.apache.maven.plugins.checkstyle=warn";
    java::maven(project.path(), goal).await
}

#[test]
fn exempt_files_exist() -> Result<()> {
    for path in exempt()? {
        let exists = cache::source(&path).exists();
        ensure!(exists, "remove {path} from tests/lint/exempt.txt");
    }
    Ok(())
}

/// Files, and directories with a slash at the end.
fn exempt() -> Result<Vec<String>> {
    let list = fs::read_to_string(cache::source("tests/lint/exempt.txt"))?;
    let is_path = |line: &&str| !line.is_empty() && !line.starts_with('#');
    Ok(list.lines().filter(is_path).map(str::to_owned).collect())
}

/// The files of the repository that are not exempt, and that `is_wanted` selects by their path and
/// their first line.
async fn checked(is_wanted: impl Fn(&str, &str) -> bool) -> Result<Vec<String>> {
    let mut git = Command::new("git");
    git.current_dir(cache::source(""));
    git.args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let listed = program::run(git, "").await?;
    ensure!(listed.code == Some(0), "git ls-files: {}", listed.stderr);
    let exempt = exempt()?;
    let covers = |path: &String, file: &str| Path::new(file).starts_with(path);
    let mut files = listed.lines;
    files.retain(|file| {
        let text = fs::read_to_string(cache::source(file));
        !exempt.iter().any(|path| covers(path, file))
            && text.is_ok_and(|text| is_wanted(file, text.lines().next().unwrap_or_default()))
    });
    Ok(files)
}

/// Runs a linter at the top of the repository. The arguments are separated by spaces.
async fn lint(linter: impl AsRef<Path>, arguments: &str, files: &[String]) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let mut command = Command::new(linter.as_ref());
    command.current_dir(cache::source(""));
    command.args(arguments.split(' ')).args(files);
    program::succeed(command).await
}
