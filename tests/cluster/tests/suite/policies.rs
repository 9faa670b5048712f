//! Queue policies: with every protocol that declares queues, with rights, and through failures.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::program::Said;
use millrace_test_kit::{ports, program, wait};

const LIMIT: Duration = Duration::from_secs(30);
const QUEUE: &str = "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {name: app-yaml}\n";
const KEEPS_ONE: &str = "pattern: ^app, defaults: {delivery: {maxDeliveries: 50}, \
                         limits: {maxMessages: 1, overflow: DropOldest}}";
const DEFINITIONS: &str = r#"{
  "queues": [{"name": "imported", "vhost": "/", "durable": true, "arguments": {"x-max-length": 9}}],
  "policies": [{"name": "short", "vhost": "/", "pattern": "^imp", "definition": {"max-length": 1}}]
}"#;
const ACCESS: &str = "
mode: Enforce
users:
- {name: team, tokenFile: team}
- {name: maker, tokenFile: maker}
- {name: other, tokenFile: other}
rights:
- {users: [team], verbs: [declare, consume, browse], queues: [default/app*]}
- {users: [team], verbs: [publish], queues: [default/letters]}
- {users: [team], verbs: [consume], consumerGroups: [default/app*]}
- {users: [maker], verbs: [declare], queues: [default/*]}
";

fn policy(name: &str, spec: &str) -> String {
    let head = "apiVersion: millrace.dev/v1alpha1\nkind: QueuePolicy";
    format!("---\n{head}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
}

async fn run(broker: &Broker, line: &str, stdin: &str) -> Result<Said> {
    program::run(
        program::command(&format!("{line} --server {}", broker.url()))?,
        stdin,
    )
    .await
}

async fn printed(broker: &Broker, line: &str, stdin: &str) -> Result<String> {
    let said = run(broker, line, stdin).await?;
    ensure!(said.code == Some(0), "{line}: {}", said.stderr);
    Ok(said.lines.join("\n"))
}

/// Publishes until the queue holds as many messages as it should.
async fn comes_to_hold(broker: &Broker, queue: &str, is_right: fn(u64) -> bool) -> Result<()> {
    wait::until("the queue follows its policies", LIMIT, async || {
        run(broker, &format!("publish {queue} --message a"), "").await?;
        let said = run(broker, &format!("describe {queue} -o json"), "").await?;
        let shown: serde_json::Value =
            serde_json::from_str(&said.lines.concat()).unwrap_or_default();
        Ok(shown["queue"]["ready"]
            .as_u64()
            .is_some_and(is_right)
            .then_some(()))
    })
    .await
}

async fn python(environment: Environment, script: &str) -> Result<Command> {
    let mut command = Command::new(environment.interpreter().await?);
    command.arg(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("python")
            .join(script),
    );
    Ok(command)
}

#[tokio::test(flavor = "multi_thread")]
async fn python_finds_policies_on_the_queues_of_rabbitmq_sqs_mqtt_and_grpc() -> Result<()> {
    let imported = program::run(program::command("import rabbitmq -")?, DEFINITIONS).await?;
    let mut node = Node::new(&imported.lines.join("\n"))?.with(["--client-objects", "100"]);
    let mut listening = Vec::new();
    for protocol in ["amqp", "rabbithttp", "sqs", "mqtt", "ui"] {
        let address = ports::free()?;
        node.set([&format!("--{protocol}-listen"), &address.to_string()]);
        listening.push(address.port().to_string());
    }
    let broker = node.start().await?;
    let mut script = python(Environment::Mqtt, "policies.py").await?;
    script
        .arg(listening.join(","))
        .arg(program::path()?)
        .arg(broker.url());
    program::succeed(script).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_replaces_the_defaults_of_jms_for_python_proton() -> Result<()> {
    let address = ports::free()?;
    let mut node = Node::new(&policy("app", KEEPS_ONE))?.with(["--client-objects", "10"]);
    node.set(["--amqp-listen", &address.to_string()]);
    let broker = node.start().await?;
    let mut script = python(Environment::Proton, "amqp1_policy.py").await?;
    script.arg(address.port().to_string());
    program::succeed(script).await?;
    let shown = printed(&broker, "describe queue/app.jms", "").await?;
    let is_lifted = |line: &str| line.starts_with("Max deliveries") && line.ends_with(" 50");
    assert!(
        shown.contains("2 displaced") && shown.lines().any(is_lifted),
        "{shown}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policies_of_a_file_come_and_go_with_it_and_spare_its_queues() -> Result<()> {
    let mut node = Node::new(QUEUE)?.with(["--client-objects", "10"]);
    let broker = node.start().await?;
    printed(&broker, "declare queue/app", "").await?;
    comes_to_hold(&broker, "queue/app", |ready| ready > 1).await?;
    broker.kill();

    fs::write(
        node.file("topology.yaml"),
        format!("{QUEUE}{}", policy("app", KEEPS_ONE)),
    )?;
    let broker = node.start().await?;
    comes_to_hold(&broker, "queue/app", |ready| ready == 1).await?;
    comes_to_hold(&broker, "queue/app-yaml", |ready| ready > 1).await?;
    broker.stop().await?;

    fs::write(node.file("topology.yaml"), QUEUE)?;
    comes_to_hold(&node.start().await?, "queue/app", |ready| ready > 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_holds_at_every_node_and_can_be_deleted_while_one_is_down() -> Result<()> {
    let mut nodes = Nodes::new(3, QUEUE, &[["--client-objects", "10"]]).await?;
    nodes.start_all().await?;
    nodes.whole().await?;
    printed(
        nodes.broker(0)?,
        "policy apply -",
        &policy("app", KEEPS_ONE),
    )
    .await?;
    for node in 0..3 {
        let (broker, queue) = (nodes.broker(node)?, format!("queue/app{node}"));
        printed(broker, &format!("declare {queue}"), "").await?;
        for _ in 0..2 {
            printed(broker, &format!("publish {queue} --message a"), "").await?;
        }
        let shown = printed(broker, &format!("describe {queue}"), "").await?;
        assert!(
            shown.contains("1 displaced") && shown.contains("policy app"),
            "{shown}"
        );
    }
    nodes.stop(0).await?;
    printed(nodes.broker(1)?, "policy delete app", "").await?;
    comes_to_hold(nodes.broker(2)?, "queue/app0", |ready| ready > 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_gives_nobody_a_right() -> Result<()> {
    let mut node = Node::new(QUEUE)?.with(["--client-objects", "10"]);
    for user in ["team", "maker", "other"] {
        fs::write(node.file(user), user.repeat(12))?;
    }
    let access = node.file("access.yaml");
    fs::write(&access, ACCESS)?;
    node.set(["--auth", &access.to_string_lossy()]);
    let broker = node.start().await?;
    let by = |user: &str, line: &str| format!("{line} --token-file {}", node.file(user).display());
    let to = |name: &str| {
        format!("pattern: ^app, defaults: {{deadLetter: {{queueRef: {{name: {name}}}}}}}")
    };
    for (user, spec, missing) in [
        ("maker", KEEPS_ONE, "consume"),
        ("maker", "pattern: ^app, defaults: {}", "consume"),
        ("maker", "pattern: ^app, alerts: {backlog: 1}", ""),
        ("team", "pattern: app, ceilings: {}", "declare"),
        ("team", "pattern: '^app|^x', ceilings: {}", "declare"),
        ("team", "pattern: ^x, applyTo: Groups", "consume"),
        ("team", "pattern: ^app, applyTo: Groups", ""),
        ("team", &to("app-letters"), "publish"),
        ("team", &to("letters"), ""),
        // The policy that would be replaced diverts messages.
        ("maker", "pattern: ^app, alerts: {backlog: 1}", "consume"),
    ] {
        let said = run(&broker, &by(user, "policy apply -"), &policy("p", spec)).await?;
        let is_right =
            (said.code == Some(0)) == missing.is_empty() && said.stderr.contains(missing);
        assert!(is_right, "{user}, {spec}: {}", said.stderr);
    }
    for (line, missing) in [
        ("policy delete p", "consume"),
        ("policy delete p --dry-run", "browse"),
    ] {
        let said = run(&broker, &by("maker", line), "").await?;
        assert!(said.stderr.contains(missing), "{}", said.stderr);
    }
    assert_eq!(printed(&broker, &by("other", "policy -A"), "").await?, "");
    assert!(
        printed(&broker, &by("team", "policy"), "")
            .await?
            .contains("letters")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_need_feature_level_five() -> Result<()> {
    let mut node = Node::new(QUEUE)?.with(["--client-objects", "10"]);
    let settings = node.file("settings");
    fs::create_dir_all(&settings)?;
    fs::write(settings.join("feature_level_max"), "4")?;
    node.set(["--settings-dir", &settings.to_string_lossy()]);
    let said = run(
        &node.start().await?,
        "policy apply -",
        &policy("app", KEEPS_ONE),
    )
    .await?;
    assert!(said.stderr.contains("feature level 5"), "{}", said.stderr);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_reach_a_queue_and_a_group_that_exist_already() -> Result<()> {
    let mut node = Node::new("")?.with(["--verdict-hold", "1s"]);
    let broker = node.start().await?;
    for address in ["queue/app", "topic/t"] {
        printed(&broker, &format!("declare {address}"), "").await?;
        printed(&broker, &format!("publish {address} --lines"), "a\nb\nc\n").await?;
    }
    printed(&broker, "read topic/t --group app --count 1", "").await?;
    let alerts = "pattern: ^app, alerts: {backlog: 1, disabled: [NobodyConsumes]}";
    let both = policy("q", alerts) + &policy("g", &format!("{alerts}, applyTo: Groups"));
    printed(&broker, "policy apply -", &both).await?;
    for line in ["describe queue/app", "groups describe app"] {
        wait::until(line, LIMIT, async || {
            Ok(printed(&broker, line, "")
                .await?
                .find("The limit alerts.backlog is 1"))
        })
        .await?;
    }
    Ok(())
}
