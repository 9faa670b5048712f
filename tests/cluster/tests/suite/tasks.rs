//! Runs the programs of `docs/examples/tasks` and the workers of the clients' READMEs against a
//! real broker, and compares `docs/guides/client-tasks.md` with these programs. The case of each
//! client installs it and says how its programs are started.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::ServiceAccount;
use millrace_client::{Client, ClientOptions, Settle};
use millrace_cluster_tests::cache;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::process::Process;
use millrace_test_kit::{ports, program, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::given;

/// Time limit for each step of a program.
const LIMIT: Duration = Duration::from_secs(60);

/// The program of each language, with the name of its code blocks in the page.
const PROGRAMS: [(&str, &str); 5] = [
    ("python", "tasks.py"),
    ("go", "tasks.go"),
    ("js", "tasks.mjs"),
    ("java", "Tasks.java"),
    ("rust", "tasks.rs"),
];

/// What each program prints before it begins to work.
const PRINTED: &str = "stored at 0
refused: NO_SUCH_QUEUE
took 5 EUR
took 7 EUR
dead: unknown currency
read 0 7 EUR
read 1 9 XYZ
rate 1.08
";

const ACCESS: &str = "
users: [{name: billing, tokenFile: token}]
rights:
- {users: [billing], verbs: [publish, consume, browse], queues: [default/*], topics: [default/*]}
";

/// The server in the examples of the READMEs.
const README_SERVER: &str = "http://127.0.0.1:7070";

/// URL by which tests of installation name the repository. Git replaces it by a local one.
pub(crate) const REPOSITORY_URL: &str = "https://git.invalid/millrace";

/// Path of a file in the folder of the tasks.
pub(crate) fn source(name: &str) -> PathBuf {
    cache::source("docs/examples/tasks").join(name)
}

/// A broker with the queues of the tasks, which refuses clients without a token.
pub(crate) struct Stage {
    node: Node,
    broker: Broker,
    client: Client,
}

impl Stage {
    pub(crate) async fn new() -> Result<Self> {
        let mut node = Node::new(&fs::read_to_string(source("topology.yaml"))?)?;
        fs::write(node.file("token"), "0123456789abcdef".repeat(4))?;
        fs::write(node.file("access.yaml"), ACCESS)?;
        node.set(["--auth", &node.file("access.yaml").to_string_lossy()]);
        let broker = node.start().await?;
        let client = Client::connect(ClientOptions {
            token_file: Some(node.file("token")),
            ..ClientOptions::new(broker.url())
        })?;
        Ok(Self {
            node,
            broker,
            client,
        })
    }

    /// The first program in the README of a client, changed to use this broker.
    pub(crate) fn readme_program(&self, client: &str) -> Result<String> {
        let readme =
            fs::read_to_string(cache::source(&format!("proto/clients/{client}/README.md")))?;
        let first = blocks(&readme, client).into_iter().next();
        let first = first.context("the README has no program")?;
        Ok(first.replace(README_SERVER, &self.broker.url()))
    }

    /// Runs a program with the ten tasks, and then the worker of a README.
    pub(crate) async fn run(mut self, tasks: Command, readme: Option<Command>) -> Result<()> {
        let probe = ports::free()?;
        let mut running = self.start(tasks, probe)?;
        running.wait_for("rate 1.08\n").await?;
        assert_eq!(running.printed()?, PRINTED);
        wait_for_readiness(probe, "200").await?;
        self.check_worker(&mut running, "3 EUR").await?;

        self.broker.kill();
        wait_for_readiness(probe, "503").await?;
        self.broker = self.node.start().await?;
        wait_for_readiness(probe, "200").await?;
        self.check_worker(&mut running, "4 EUR").await?;
        running.terminate().await?;

        if let Some(readme) = readme {
            let mut running = self.start(readme, probe)?;
            self.check_worker(&mut running, "6 EUR").await?;
            running.terminate().await?;
        }
        Ok(())
    }

    fn start(&self, mut command: Command, probe: SocketAddr) -> Result<Running> {
        let (stdout, stderr) = (self.node.file("stdout"), self.node.file("stderr"));
        command
            .env("MILLRACE_SERVER", self.broker.url())
            .env("MILLRACE_TOKEN_FILE", self.node.file("token"))
            .env_remove("MILLRACE_NAMESPACE")
            .env("PROBE_HOST", probe.ip().to_string())
            .env("PROBE_PORT", probe.port().to_string())
            .stdout(File::create(&stdout)?)
            .stderr(File::create(&stderr)?);
        Ok(Running {
            process: Process::spawn(&mut command)?,
            stdout,
            stderr,
        })
    }

    /// Checks that a worker handles an order, and rejects an empty one.
    async fn check_worker(&self, running: &mut Running, order: &str) -> Result<()> {
        let (billing, dead) = ("queue/default/billing", "queue/default/billing/dead");
        given::publish(&self.client, billing, order).await?;
        given::publish(&self.client, billing, "").await?;
        running.wait_for(&format!("charged {order}\n")).await?;
        let letter = given::take(&self.client, dead).await?;
        let note = letter.message.death.as_ref().map(|death| &death.note[..]);
        assert_eq!(note, Some("empty"));
        Ok(given::settle(&self.client, dead, &letter, Settle::Accept).await??)
    }
}

/// A program under test, and the files with its output.
struct Running {
    process: Process,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Running {
    fn printed(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.stdout)?)
    }

    fn output(&self) -> String {
        let read = |file| fs::read_to_string(file).unwrap_or_default();
        format!("{}{}", read(&self.stdout), read(&self.stderr))
    }

    async fn wait_for(&mut self, line: &str) -> Result<()> {
        let printed = wait::until(line, LIMIT, async || {
            let ended = self.process.try_wait()?;
            ensure!(ended.is_none(), "the program has ended: {ended:?}");
            Ok(self.printed()?.contains(line).then_some(()))
        });
        printed.await.with_context(|| self.output())
    }

    async fn terminate(mut self) -> Result<()> {
        let pid = i32::try_from(self.process.id()).ok();
        kill_process(pid.and_then(Pid::from_raw).context("a pid")?, Signal::TERM)?;
        let status = self.process.ended().await?;
        // Java exits with 143 after its shutdown hooks. A process that SIGTERM kills has no code.
        let is_orderly = matches!(status.code(), Some(0 | 143));
        ensure!(is_orderly, "{status}\n{}", self.output());
        Ok(())
    }
}

async fn wait_for_readiness(probe: SocketAddr, status: &str) -> Result<()> {
    let ask = async || -> Result<String> {
        let mut connection = TcpStream::connect(probe).await?;
        let request = b"GET /ready HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n";
        connection.write_all(request).await?;
        let mut response = [0; "HTTP/1.1 200".len()];
        connection.read_exact(&mut response).await?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    };
    let has_status = async || Ok(ask().await.ok().filter(|line| line.ends_with(status)));
    wait::until(&format!("readiness {status}"), LIMIT, has_status).await?;
    Ok(())
}

/// A git repository outside of the clone, with the files of one client as they are now.
pub(crate) struct Repository(TempDir);

impl Repository {
    pub(crate) async fn with(client: &str) -> Result<Self> {
        let repository = Self(tempfile::tempdir()?);
        let (place, folder) = (repository.0.path(), format!("proto/clients/{client}"));
        let git = |arguments: &str| {
            let mut git = Command::new("git");
            git.current_dir(cache::source(""))
                .args(arguments.split(' '));
            git.env("GIT_DIR", place.join("millrace"));
            git.env("GIT_WORK_TREE", cache::source(""));
            // The same files make the same commit, so that caches of packages do not grow.
            for role in ["AUTHOR", "COMMITTER"] {
                git.env(format!("GIT_{role}_NAME"), "test");
                git.env(format!("GIT_{role}_EMAIL"), "test@git.invalid");
                git.env(format!("GIT_{role}_DATE"), "2020-01-01T00:00:00Z");
            }
            git
        };
        program::succeed(git("init --quiet --initial-branch main")).await?;
        program::succeed(git(&format!("add {folder}"))).await?;
        program::succeed(git("commit --quiet --no-gpg-sign --message client")).await?;
        Ok(repository)
    }

    /// Path for a file of the test.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Creates a command for which [`REPOSITORY_URL`] is this repository.
    pub(crate) fn command(&self, program: impl AsRef<Path>, arguments: &str) -> Command {
        let local = format!("url.file://{}.insteadOf", self.file("millrace").display());
        let mut command = Command::new(program.as_ref());
        command.args(arguments.split(' '));
        // After a failure, Go would try SSH.
        command.env("GIT_ALLOW_PROTOCOL", "file:https");
        command.env("GIT_CONFIG_COUNT", "2");
        for (nth, suffix) in [".git", ""].iter().enumerate() {
            command.env(format!("GIT_CONFIG_KEY_{nth}"), &local);
            let url = format!("{REPOSITORY_URL}{suffix}");
            command.env(format!("GIT_CONFIG_VALUE_{nth}"), url);
        }
        command.current_dir(self.0.path());
        command
    }
}

/// The code blocks of a page in one language.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    let opening = format!("```{language}\n");
    let starts = page.split(&opening).skip(1);
    let code = starts.filter_map(|rest| Some(rest.split_once("```")?.0.to_owned()));
    code.collect()
}

/// The title and the code of each marked part of a program, without its indentation.
fn marked_parts(program: &str) -> Vec<(&str, String)> {
    let comment = |line| str::trim_start_matches(line, [' ', '\t', '#', '/']);
    let (mut lines, mut parts) = (program.lines(), Vec::new());
    while let Some(line) = lines.next() {
        if let Some(title) = comment(line).strip_prefix("task: ") {
            let indent = line.len() - line.trim_start().len();
            let code = lines.by_ref().take_while(|line| comment(line) != "end");
            let code = code.flat_map(|line| [line.get(indent..).unwrap_or_default(), "\n"]);
            parts.push((title, code.collect()));
        }
    }
    parts
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_shows_the_ten_tasks_of_each_program() -> Result<()> {
    let page = fs::read_to_string(cache::source("docs/guides/client-tasks.md"))?;
    for (language, file) in PROGRAMS {
        let mut shown = Vec::new();
        for section in page.split("\n## ").skip(1) {
            let title = section.lines().next().unwrap_or_default();
            let blocks = blocks(section, language).into_iter();
            shown.extend(blocks.map(|code| (title, code)));
        }
        let program = fs::read_to_string(source(file))?;
        let parts = marked_parts(&program);
        assert_eq!((parts.len(), shown.len()), (10, 10), "{file}");
        for (title, code) in parts {
            let is_shown = shown.contains(&(title, code.clone()));
            ensure!(is_shown, "for `{title}`, the page has to show:\n{code}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tasks_work_in_rust() -> Result<()> {
    let tasks = Command::new(program::workspace_binary("millrace-tasks")?);
    let readme = Command::new(program::workspace_binary("millrace-example-worker")?);
    Stage::new().await?.run(tasks, Some(readme)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deployment_of_a_worker_fits_the_clients() -> Result<()> {
    let template = fs::read_to_string(cache::source("docs/examples/worker-deployment.yaml"))?;
    let documents: Vec<Value> = serde_saphyr::from_multiple(&template)?;
    let [account, deployment] = &documents[..] else {
        panic!("a ServiceAccount and a Deployment");
    };
    // The types drop fields that Kubernetes does not know.
    let known: ServiceAccount = serde_json::from_value(account.clone())?;
    assert_eq!(&json!(known), account);
    let known: Deployment = serde_json::from_value(deployment.clone())?;
    assert_eq!(&json!(known), deployment);

    let pod = &deployment["spec"]["template"]["spec"];
    let (worker, volume) = (&pod["containers"][0], &pod["volumes"][0]);
    assert_eq!(pod["serviceAccountName"], account["metadata"]["name"]);
    let token = &volume["projected"]["sources"][0]["serviceAccountToken"];
    let mount = &worker["volumeMounts"][0];
    assert_eq!(mount["name"], volume["name"]);
    assert_eq!(mount["mountPath"], "/var/run/secrets/millrace.dev");
    assert_eq!(token["path"], "token");
    assert_eq!(token["audience"], "millrace.dev/shop/main");
    let server = json!({"name": "MILLRACE_SERVER", "value": "http://main.shop.svc:7070"});
    assert_eq!(worker["env"][0], server);

    let probe = &worker["readinessProbe"]["httpGet"];
    assert_eq!(probe["path"], "/ready");
    assert_eq!(probe["port"], worker["ports"][0]["name"]);
    assert_eq!(worker["ports"][0]["containerPort"], 8080);
    let grace = millrace_client::WorkOptions::default().grace.as_secs();
    assert!(pod["terminationGracePeriodSeconds"].as_u64() > Some(grace + 6));
    Ok(())
}
