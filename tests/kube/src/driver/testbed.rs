//! The project's own test cluster, `tests/kube/testbed`. If it does not run yet, it is started, and
//! stopped at the end.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};

use super::{Act, Driver};
use crate::shell::run;

/// Directory of the test cluster, and the output of `testbed env`.
pub(super) struct Testbed {
    directory: PathBuf,
    nodes: u32,
    bin: PathBuf,
    audit_log: Option<PathBuf>,
    /// Network namespace of the control plane, from which pods can be reached.
    network: String,
    started_here: bool,
}

impl Testbed {
    pub(super) fn new(directory: PathBuf, nodes: u32) -> Self {
        Self {
            directory,
            nodes,
            bin: PathBuf::new(),
            audit_log: None,
            network: String::new(),
            started_here: false,
        }
    }

    fn testbed(&self, arguments: &[&str]) -> Result<String> {
        run(Command::new(self.directory.join("testbed")).args(arguments))
    }
}

/// Kills a broker. The nodes are namespaces of this machine, so their processes are visible here.
fn kill_broker(name: &str) -> Result<String> {
    let (id, pod) = name.split_once('/').context("want CLUSTER-ID/POD")?;
    let (id, pod) = (format!("--cluster-id={id}"), format!("POD_NAME={pod}"));
    let has = |file: PathBuf, word: &str| {
        let text = fs::read(file).unwrap_or_default();
        let mut words = text.split(|byte| *byte == 0);
        words.any(|it| it == word.as_bytes())
    };
    let processes = fs::read_dir("/proc")?.filter_map(|entry| Some(entry.ok()?.path()));
    let mut brokers =
        processes.filter(|it| has(it.join("cmdline"), &id) && has(it.join("environ"), &pod));
    let process = brokers
        .next()
        .with_context(|| format!("no process of {name}"))?;
    let pid = process.file_name().context("a process has a number")?;
    run(Command::new("kill").arg("-KILL").arg(pid))
}

impl Driver for Testbed {
    fn name(&self) -> &'static str {
        "testbed"
    }

    fn start(&mut self) -> Result<PathBuf> {
        if self.testbed(&["status"]).is_err() {
            eprintln!("starting the test cluster");
            self.testbed(&["up", &self.nodes.to_string()])?;
            self.started_here = true;
        }
        let environment = self.testbed(&["env"])?;
        let value = |name: &str| {
            let mut words = environment.split_whitespace();
            let found = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            found
                .map(str::to_owned)
                .with_context(|| format!("testbed env does not set {name}"))
        };
        let path = value("PATH")?;
        self.bin = PathBuf::from(path.split(':').next().unwrap_or_default());
        self.audit_log = Some(PathBuf::from(value("TESTBED_AUDIT_LOG")?));
        self.network = value("TESTBED_NETWORK")?;
        Ok(PathBuf::from(value("KUBECONFIG")?))
    }

    fn load(&self, archive: &Path) -> Result<()> {
        self.testbed(&["load", &archive.to_string_lossy()])
            .map(drop)
    }

    fn can(&self, _act: Act) -> bool {
        true
    }

    fn act(&self, act: Act, node: &str) -> Result<()> {
        match act {
            Act::StopNode => self.testbed(&["kill", node]),
            Act::StartNode => self.testbed(&["start", node]),
            Act::CutNode => self.testbed(&["cut", node]),
            Act::HealNode => self.testbed(&["heal", node]),
            Act::StopApi => self.testbed(&["api", "stop"]),
            Act::StartApi => self.testbed(&["api", "start"]),
            Act::ChangeIssuer => self.testbed(&["api", "issuer"]),
            Act::ChangeKey => self.testbed(&["api", "key"]),
            Act::KillBroker => kill_broker(node),
        }
        .map(drop)
    }

    fn add_volumes(&self) -> Result<bool> {
        self.testbed(&["volumes"])?;
        Ok(true)
    }

    fn add_keda(&self) -> Result<bool> {
        self.testbed(&["keda"])?;
        Ok(true)
    }

    fn shares_files(&self) -> bool {
        true
    }

    fn audit_log(&self) -> Option<PathBuf> {
        self.audit_log.clone()
    }

    fn network(&self) -> Option<PathBuf> {
        Some(PathBuf::from(&self.network))
    }

    fn bin(&self) -> PathBuf {
        self.bin.clone()
    }

    fn is_temporary(&self) -> bool {
        self.started_here
    }

    fn finish(&self) -> Result<()> {
        if !self.started_here {
            return Ok(());
        }
        if let Err(error) = self.testbed(&["down"]) {
            bail!("the test cluster does not stop: {error:#}");
        }
        Ok(())
    }
}
