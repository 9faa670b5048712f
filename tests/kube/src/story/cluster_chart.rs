//! Tests the chart for a cluster without installing it, and the golden files of both charts.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};

use super::chart::render;
use crate::case::{Case, Need, Verdict};
use crate::world::World;

pub(super) const CASES: &[Case] = &[
    Case {
        name: "the chart of a cluster passes helm lint and refuses what the API server would",
        need: Need::None,
        run: refuses,
    },
    Case {
        name: "a number of brokers that is not set, or null, is left to whoever scales",
        need: Need::None,
        run: unowned,
    },
    Case {
        name: "a name that looks like a number or a boolean stays a name",
        need: Need::None,
        run: quoted,
    },
    Case {
        name: "both charts take the value by which a parent chart enables them",
        need: Need::None,
        run: as_subcharts,
    },
    Case {
        name: "the charts render what is committed",
        need: Need::None,
        run: golden,
    },
];

/// Invalid values, each with a word that the error must contain. Helm does not check sizes and
/// durations, because it would only print a pattern, while the API server explains the correct
/// form.
const REFUSED: [(&str, &str); 7] = [
    ("clusters.replicas=3", "clusters"),
    ("cluster.replica=3", "replica"),
    ("cluster.replicas=10", "replicas"),
    ("cluster.scheduling.spread=Wide", "spread"),
    ("queues.a.delivery.maxDelivery=3", "maxDelivery"),
    ("topics.a.partitions=many", "partitions"),
    ("topics.Upper.partitions=1", "Upper"),
];

/// Values that use every feature of the charts.
const EVERYTHING: [&str; 8] = [
    "cluster.replicas=3",
    "cluster.storage.size=20Gi",
    "topics.orders.partitions=4",
    "queues.billing.bindings[0].topic.name=orders",
    "queues.billing.limits.maxMessages=5000000",
    "backups.daily.to.url=s3://backups/main",
    "backups.daily.to.secretName=s3",
    "commonLabels.team=shop",
];

fn refuses(world: &mut World) -> Result<Verdict> {
    let chart = world.options.cluster_chart();
    world
        .shell
        .helm(["lint".as_ref(), "--strict".as_ref(), chart.as_os_str()])?;
    for (value, reason) in REFUSED {
        match render(world, &chart, &[value]) {
            Ok(_) => bail!("--set {value} is not refused"),
            Err(error) => {
                let said = format!("{error:#}");
                ensure!(said.contains(reason), "--set {value}: {said}");
            }
        }
    }
    Ok(Verdict::Holds)
}

fn quoted(world: &mut World) -> Result<Verdict> {
    let values = [
        "queues.123.limits.maxMessages=1",
        "topics.true.partitions=1",
    ];
    let objects = render(world, &world.options.cluster_chart(), &values)?;
    let names: Vec<_> = objects.iter().map(|it| &it["metadata"]["name"]).collect();
    for name in ["123", "true"] {
        ensure!(names.iter().any(|it| *it == name), "{names:?}");
    }
    Ok(Verdict::Holds)
}

fn as_subcharts(world: &mut World) -> Result<Verdict> {
    for chart in [world.options.chart.clone(), world.options.cluster_chart()] {
        ensure!(render(world, &chart, &["enabled=true"])? == render(world, &chart, &[])?);
    }
    Ok(Verdict::Holds)
}

fn unowned(world: &mut World) -> Result<Verdict> {
    let chart = world.options.cluster_chart();
    for (values, expected) in [
        (&[][..], None),
        (&["cluster.replicas=null"][..], None),
        (&["cluster.replicas=3"][..], Some(3)),
    ] {
        let objects = render(world, &chart, values)?;
        let [cluster] = &objects[..] else {
            bail!("{values:?} render {} objects", objects.len())
        };
        let replicas = cluster["spec"].get("replicas");
        let found = replicas.map(|replicas| replicas.as_i64());
        ensure!(found == expected.map(Some), "{values:?}: {replicas:?}");
    }
    let objects = render(world, &chart, &["cluster.storage.size=null"])?;
    let sent = objects
        .iter()
        .any(|cluster| cluster["spec"]["storage"].get("size").is_some());
    ensure!(
        !sent,
        "a null within the spec is sent, which the API server refuses"
    );
    Ok(Verdict::Holds)
}

fn golden(world: &mut World) -> Result<Verdict> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden");
    let scope = ["crds.enabled=false", "watch.scope=namespaces"];
    for (name, chart, values) in [
        ("operator", world.options.chart.clone(), &scope[..1]),
        (
            "operator-namespaced",
            world.options.chart.clone(),
            &scope[..],
        ),
        ("cluster", world.options.cluster_chart(), &EVERYTHING[..]),
    ] {
        let chart = chart.to_string_lossy().into_owned();
        let mut arguments = vec!["template", "main", &chart, "-n", "system"];
        for value in values {
            arguments.extend(["--set", value]);
        }
        let rendered = world.shell.helm(&arguments)?;
        let path = folder.join(format!("{name}.yaml"));
        if std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
            fs::create_dir_all(&folder)?;
            fs::write(&path, &rendered)?;
        }
        let committed = fs::read_to_string(&path);
        let committed = committed.with_context(|| format!("{}", path.display()))?;
        ensure!(
            committed == rendered,
            "{name}.yaml is not what the chart renders; MILLRACE_WRITE_GOLDEN=1 writes it anew:\n\
             {rendered}"
        );
    }
    Ok(Verdict::Holds)
}
