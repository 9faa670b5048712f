//! One short story from installation to removal, made of cases of the longer suites.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{access, install, remove, replicas};
use crate::case::{Case, Need, Verdict};
use crate::wait;
use crate::world::{RELEASE, SHOP, SYSTEM, World};

/// Time limit until the operator's pod has ended.
const GONE_LIMIT: Duration = Duration::from_secs(60);

pub(super) const CASES: &[Case] = &[
    Case {
        name: "helm installs two operators and they are ready",
        need: Need::All,
        run: install::install_two,
    },
    Case {
        name: "three brokers and their queues become ready from YAML",
        need: Need::All,
        run: replicas::founded,
    },
    Case {
        name: "each of three brokers' pods deleted under load takes no message with it",
        need: Need::None,
        run: replicas::pods_deleted,
    },
    Case {
        name: "in mode Enforce a client without a token is refused",
        need: Need::None,
        run: access::enforced,
    },
    Case {
        name: "a pod with a token may use the queues of its namespace",
        need: Need::None,
        run: access::own_namespace,
    },
    Case {
        name: "the operator was never refused a right",
        need: Need::None,
        run: remove::wide_never_refused,
    },
    Case {
        name: "namespace and release are removed, and only the definitions stay",
        need: Need::None,
        run: uninstalled,
    },
];

fn uninstalled(world: &mut World) -> Result<Verdict> {
    remove::delete_namespace(world, SHOP)?;
    let uninstall = ["uninstall", RELEASE, "-n", SYSTEM, "--wait"];
    world.shell.helm(uninstall)?;
    let selector = format!("app.kubernetes.io/instance={RELEASE}");
    let kinds = "all,serviceaccounts,roles,rolebindings,clusterrolebindings";
    let left = ["get", kinds, "-A", "-l", &selector, "-o", "name"];
    wait::until_true("the release is gone", GONE_LIMIT, || {
        let left = world.shell.kubectl(&left)?;
        ensure!(left.trim().is_empty(), "left: {left}");
        Ok(true)
    })?;
    let kept = world.definitions()?.len();
    ensure!(
        kept == millrace_crds::crds().len(),
        "{kept} definitions are left"
    );
    Ok(Verdict::Holds)
}
