//! The cluster under test, and data that the cases share.

use std::fs;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::ledger::Lines;
use serde_json::Value;

use crate::case::{Case, Need};
use crate::driver::{self, Driver};
use crate::lab;
use crate::options::Options;
use crate::shell::Shell;
use crate::wait;

/// Namespace of the operator.
pub(crate) const SYSTEM: &str = "millrace-test-system";
/// Namespace of the cluster with its topic and queues.
pub(crate) const SHOP: &str = "millrace-test-shop";
/// Namespace for clients.
pub(crate) const CLIENTS: &str = "millrace-test-clients";
/// Namespace with copies of all resources, which is deleted as a whole.
pub(crate) const DOOMED: &str = "millrace-test-doomed";
/// Namespace for a second release of the operator.
pub(crate) const SECOND: &str = "millrace-test-second";
/// All namespaces of the tests.
const NAMESPACES: [&str; 5] = [SYSTEM, SHOP, CLIENTS, DOOMED, SECOND];
/// Name of the Helm release in most cases.
pub(crate) const RELEASE: &str = "millrace";
/// Name of the BrokerCluster.
pub(crate) const CLUSTER: &str = "main";

/// Everything that a case can use.
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) shell: Shell,
    pub(crate) driver: Box<dyn Driver>,
    /// The node for clients, in suites that disturb nodes.
    pub(crate) home: Option<String>,
    /// Filled by the cases that publish, and printed at the end.
    pub(crate) ledger: Lines,
    /// Length of the audit log at the start of this run.
    audit_from: usize,
}

impl World {
    /// Makes sure that there is a cluster, loads the image, and removes the objects of earlier
    /// runs.
    ///
    /// # Errors
    /// When there is no cluster, or the image cannot be loaded.
    pub(crate) fn start(options: Options) -> Result<Self> {
        let mut driver = driver::of(&options);
        let kubeconfig = driver.start()?;
        let shell = Shell::new(&driver.bin(), kubeconfig);
        let world = Self {
            options,
            shell,
            driver,
            home: None,
            ledger: Lines::default(),
            audit_from: 0,
        };
        world.or_stop(Self::set_up)
    }

    /// Runs a step of the preparation. If it fails, stops a cluster that was started here.
    fn or_stop(mut self, set_up: fn(&mut Self) -> Result<()>) -> Result<Self> {
        let Err(error) = set_up(&mut self) else {
            return Ok(self);
        };
        if !self.options.keep
            && let Err(stays) = self.driver.finish()
        {
            eprintln!("the cluster is left as it is: {stays:#}");
        }
        Err(error)
    }

    fn set_up(&mut self) -> Result<()> {
        let world = self;
        let version = world.shell.json(&["version"])?;
        let server = version["serverVersion"]["gitVersion"]
            .as_str()
            .unwrap_or("unknown");
        println!("Kubernetes {server}, driver {}", world.driver.name());
        world.refuse_foreign_install()?;
        world.sweep()?;
        world.audit_from = world.audit_log()?.map_or(0, |text| text.len());
        if !world.options.suite.has_nodes() {
            return world.apply_definitions();
        }
        let archives = [
            &world.options.image_archive,
            &world.options.next_image_archive,
            &world.options.released_image_archive,
        ];
        for archive in archives.into_iter().flatten() {
            world.driver.load(archive)?;
        }
        for namespace in NAMESPACES {
            world.shell.kubectl(&["create", "namespace", namespace])?;
            let restricted = "pod-security.kubernetes.io/enforce=restricted";
            world
                .shell
                .kubectl(&["label", "namespace", namespace, restricted])?;
        }
        Ok(())
    }

    /// Stops the cluster if it was started here, and otherwise deletes all objects of the tests.
    ///
    /// # Errors
    /// When something cannot be deleted.
    pub(crate) fn finish(&self, keep: bool) -> Result<()> {
        if keep {
            return Ok(());
        }
        if !self.driver.is_temporary() {
            self.sweep()?;
        }
        self.driver.finish()
    }

    /// Whether a case was selected, or a selected one depends on it.
    pub(crate) fn wants(&self, case: &Case) -> bool {
        let only = self.options.only.as_deref();
        let is_named = |texts: &str| texts.split('|').any(|text| case.name.contains(text));
        case.need == Need::All || only.is_none_or(is_named)
    }

    /// All requests to the API server during this run, one JSON object per line; `None` if the
    /// driver has no audit log.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub(crate) fn audit_lines(&self) -> Result<Option<Vec<String>>> {
        let log = self.audit_log()?;
        let since = |text: String| {
            let new = text.get(self.audit_from..).unwrap_or_default();
            new.lines().map(str::to_owned).collect()
        };
        Ok(log.map(since))
    }

    /// Current length of the audit log.
    ///
    /// # Errors
    /// When there is none.
    pub(crate) fn audit_bytes(&self) -> Result<u64> {
        let path = self.driver.audit_log().context("there is no audit log")?;
        Ok(fs::metadata(path)?.len())
    }

    /// Requests to the API server since the audit log had this length.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub(crate) fn audit_lines_from(&self, bytes: u64) -> Result<Vec<String>> {
        let path = self.driver.audit_log().context("there is no audit log")?;
        let mut log = fs::File::open(path)?;
        log.seek(SeekFrom::Start(bytes))?;
        let lines: std::io::Result<Vec<String>> = BufReader::new(log).lines().collect();
        let mut lines = lines?;
        // The last line may be incomplete.
        lines.pop();
        Ok(lines)
    }

    fn audit_log(&self) -> Result<Option<String>> {
        let Some(path) = self.driver.audit_log() else {
            return Ok(None);
        };
        let text = fs::read_to_string(&path);
        Ok(Some(text.with_context(|| {
            format!("cannot read {}", path.display())
        })?))
    }

    /// Waits for a condition of an object.
    ///
    /// # Errors
    /// When this takes too long; the error contains the status of the object.
    pub(crate) fn wait_for(
        &self,
        namespace: &str,
        object: &str,
        condition: &str,
        limit: Duration,
    ) -> Result<()> {
        let condition = format!("--for=condition={condition}");
        let timeout = format!("--timeout={}s", limit.as_secs());
        let waited = self
            .shell
            .kubectl(&["wait", "-n", namespace, object, &condition, &timeout]);
        waited.map(drop).with_context(|| {
            let status = self
                .get(namespace, object)
                .map(|value| value["status"].to_string());
            format!(
                "{object}: {}",
                status.unwrap_or_else(|error| error.to_string())
            )
        })
    }

    /// Reads an object.
    ///
    /// # Errors
    /// When it does not exist.
    pub(crate) fn get(&self, namespace: &str, object: &str) -> Result<Value> {
        self.shell.json(&["get", "-n", namespace, object])
    }

    /// Prints the state of the cluster after a failed case.
    pub(crate) fn tell_state(&self) {
        let looks: [&[&str]; 4] = [
            &["get", "pods", "-A", "-o", "wide"],
            &[
                "get",
                "brokerclusters,queues.millrace.dev,topics.millrace.dev",
                "-A",
            ],
            &[
                "logs",
                "-n",
                SYSTEM,
                "-l",
                "app.kubernetes.io/name=millrace",
                "--tail=25",
            ],
            &[
                "logs",
                "-n",
                SHOP,
                "-l",
                "app.kubernetes.io/name=millrace",
                "--tail=25",
            ],
        ];
        for look in looks {
            match self.shell.kubectl(look) {
                Ok(text) => eprintln!("--- kubectl {}\n{}", look.join(" "), text.trim_end()),
                Err(error) => eprintln!("--- {error:#}"),
            }
        }
    }

    /// Refuses a cluster in which Millrace is in use: at the end, the tests delete the resource
    /// definitions, and with them all resources.
    fn refuse_foreign_install(&self) -> Result<()> {
        for definition in self.definitions()? {
            let metadata = self.shell.json(&["get", &definition])?["metadata"].clone();
            let owner = &metadata["annotations"]["meta.helm.sh/release-namespace"];
            let ours = owner
                .as_str()
                .is_some_and(|owner| NAMESPACES.contains(&owner));
            ensure!(
                ours,
                "{definition} is there already: this cluster is in use, take another"
            );
        }
        Ok(())
    }

    /// The existing resource definitions of Millrace, as `crd/NAME`.
    pub(crate) fn definitions(&self) -> Result<Vec<String>> {
        let names = self.shell.kubectl(&["get", "crd", "-o", "name"])?;
        let ours = names.lines().filter(|name| name.ends_with(".millrace.dev"));
        Ok(ours.map(str::to_owned).collect())
    }

    /// Installs the resource definitions without Helm.
    ///
    /// # Errors
    /// When the API server refuses them, or does not serve them in time.
    pub(crate) fn apply_definitions(&self) -> Result<()> {
        let mut documents = Vec::new();
        for mut definition in millrace_crds::crds() {
            // Marks the definitions as those of the tests, so that they may be deleted; see
            // `refuse_foreign_install`.
            let owner = (
                "meta.helm.sh/release-namespace".to_owned(),
                SYSTEM.to_owned(),
            );
            definition
                .metadata
                .annotations
                .get_or_insert_default()
                .extend([owner]);
            documents.push(serde_json::to_string(&definition)?);
        }
        let apply = ["apply", "--server-side", "--force-conflicts", "-f", "-"];
        self.shell
            .kubectl_with(&apply, &documents.join("\n---\n"))?;
        let established = ["wait", "--for=condition=Established", "--timeout=60s"];
        let definitions = self.definitions()?;
        let names = definitions.iter().map(String::as_str);
        let wait: Vec<&str> = established.into_iter().chain(names).collect();
        self.shell.kubectl(&wait).map(drop)
    }

    /// Deletes the resource definitions, and with them all resources.
    ///
    /// # Errors
    /// When one still exists after a minute.
    pub(crate) fn remove_definitions(&self) -> Result<()> {
        for definition in self.definitions()? {
            let delete = ["delete", &definition, "--timeout=60s"];
            self.shell.kubectl(&delete)?;
        }
        Ok(())
    }

    /// Deletes everything that this or an earlier run has left.
    fn sweep(&self) -> Result<()> {
        self.uninstall_all()?;
        let delete = ["delete", "namespace", "--ignore-not-found", "--wait=false"];
        let get = ["get", "namespace", "--ignore-not-found", "-o", "name"];
        for whose in [&NAMESPACES[..], &["-l", lab::LABEL]] {
            self.shell.kubectl(&[&delete[..], whose].concat())?;
            wait::until_true(
                "the namespaces of the test are gone",
                Duration::from_secs(120),
                || {
                    Ok(self
                        .shell
                        .kubectl(&[&get[..], whose].concat())?
                        .trim()
                        .is_empty())
                },
            )?;
        }
        self.remove_definitions()
    }

    fn uninstall_all(&self) -> Result<()> {
        for namespace in [SYSTEM, SECOND] {
            let releases = self.shell.helm(["list", "-n", namespace, "-q"])?;
            for release in releases.lines() {
                self.shell
                    .helm(["uninstall", release, "-n", namespace, "--wait"])?;
            }
        }
        Ok(())
    }
}
