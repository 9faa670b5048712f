//! Every way in leaves a line in the audit log, whether the access is granted or refused. Each way
//! has users of its own, because the log leaves out repetitions.

use std::fs;

use serde_json::{Value, json};

use crate::node::{Node, TOPOLOGY, eventually, millrace};

/// Commands in an order in which they can run, each with the verb of its line.
const WAYS: [(&str, &str); 40] = [
    ("declare queue/own topic/t", "declare"),
    ("declare topic/x --exchange topic", "declare"),
    ("change topic/t --partitions 2", "declare"),
    ("bind queue/own topic/t", "declare"),
    ("publish queue/q --message a", "publish"),
    ("publish topic/t --message a", "publish"),
    ("request queue/own --message a --timeout 1s", "publish"),
    ("describe queue/q", "browse"),
    ("peek queue/q", "browse"),
    ("search queue/q --text a", "browse"),
    ("consume queue/q --count 1 --reject", "consume"),
    ("dead-letters queue/q", "browse"),
    ("redrive queue/q/dead", "manage"),
    ("read topic/t --from earliest --count 1", "consume"),
    (
        "read topic/t --from earliest --count 1 --group g",
        "consume",
    ),
    ("groups describe g", "browse"),
    ("groups reset g --topic topic/t --to earliest", "consume"),
    ("groups delete g", "declare"),
    ("transactions abort none", "manage"),
    ("route topic/x --subject a", "consume"),
    ("last-values set a -e topic/x --message a", "publish"),
    ("last-values get a -e topic/x", "consume"),
    ("last-values delete a -e topic/x", "publish"),
    ("watch -e topic/x --wait 1s", "consume"),
    ("sessions describe none -e topic/x", "browse"),
    ("sessions delete none -e topic/x", "manage"),
    ("policy apply FILE", "declare"),
    ("policy delete app", "declare"),
    ("pause queue/q", "manage"),
    ("resume queue/q", "manage"),
    ("retry queue/q 0", "manage"),
    ("cancel queue/q 0", "manage"),
    ("purge queue/q", "manage"),
    ("outboxes discard queue/none", "manage"),
    ("trim topic/t --all", "declare"),
    ("unbind queue/own topic/t", "declare"),
    ("delete queue/own --force", "declare"),
    ("delete topic/t --force", "declare"),
    ("delete topic/x", "declare"),
    ("overview", "browse"),
];
const POLICY: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: app}
spec: {pattern: '^app', ceilings: {limits: {maxMessages: 9}}}
";
/// Commands that show only what the user may browse, or have tests of their own lines.
const OTHERS: &str = "list quotas export connections ui link";
/// Commands that call the control port, or no broker.
const NO_CLIENTS: &str = "serve nodes shards set-shards drain can-stop undrain cordon uncordon \
                          forget transfer move backup recover restore topology import completion";

/// A node with the users `with0`, `without0` and so on, which have all rights or none.
fn guarded(pairs: usize) -> Node {
    let (mut node, mut users) = (Node::new(TOPOLOGY), Vec::new());
    for n in 0..pairs {
        for group in ["with", "without"] {
            let name = format!("{group}{n}");
            fs::write(node.path(&name), &name).unwrap();
            users.push(json!({"name": name, "token": name, "groups": [group]}));
        }
    }
    let verbs = ["publish", "consume", "browse", "declare", "manage"];
    let all = ["*/*"];
    let right = json!({
        "groups": ["with"], "verbs": verbs, "queues": all, "topics": all, "consumerGroups": all
    });
    let file = node.path("access.json");
    fs::write(
        &file,
        json!({"users": users, "rights": [right]}).to_string(),
    )
    .unwrap();
    node.disk.set(["--auth", &file]);
    node.disk.set(["--client-objects", "default=9"]);
    node.start();
    node
}

/// Waits for a line with these fields.
fn logs(node: &Node, fields: &Value) {
    let fields = fields.as_object().unwrap();
    eventually(&format!("the audit log has {fields:?}"), || {
        let log = node.disk.last_audit_log();
        let mut lines = log.lines().flat_map(serde_json::from_str::<Value>);
        lines.any(|line| fields.iter().all(|(name, value)| line[name] == *value))
    });
}

#[test]
fn each_command_is_audited_when_it_is_granted_and_when_it_is_refused() {
    let node = guarded(WAYS.len());
    let policy = node.path("policy.yaml");
    fs::write(&policy, POLICY).unwrap();
    for (n, (line, verb)) in WAYS.into_iter().enumerate() {
        let line = line.replace("FILE", &policy);
        for (group, decision) in [("without", "refused"), ("with", "allowed")] {
            let user = format!("{group}{n}");
            let token = node.path(&user);
            let arguments: Vec<&str> = line
                .split(' ')
                .chain(["--token-file", token.as_str()])
                .collect();
            let (_, _, told) = node.run(&arguments, b"");
            println!("{user}: {line}: {told}");
            let mut fields = json!({"principal": user, "decision": decision});
            // A command may be refused already when it asks where its object is.
            if decision == "allowed" {
                fields["verb"] = verb.into();
            }
            logs(&node, &fields);
        }
    }
}

#[test]
fn the_walk_leaves_out_no_command() {
    let help = String::from_utf8(millrace(&["--help"]).output().unwrap().stdout).unwrap();
    let listed = help.lines().take_while(|it| *it != "Options:");
    let listed = listed.filter_map(|it| it.strip_prefix("  ")?.split(' ').next());
    let commands: Vec<&str> = listed.collect();
    assert!(commands.contains(&"purge"), "{help}");
    let walked = WAYS.map(|(line, _)| line.split(' ').next().unwrap());
    let exempt: Vec<&str> = OTHERS.split(' ').chain(NO_CLIENTS.split(' ')).collect();
    for command in commands.into_iter().filter(|it| !it.is_empty()) {
        let is_known = walked.contains(&command) || exempt.contains(&command);
        assert!(is_known, "add `{command}` to WAYS, OTHERS or NO_CLIENTS");
    }
}

#[test]
fn the_source_of_a_link_audits_the_copy_and_the_promotion() {
    let (source, standby) = (guarded(1), Node::without_yaml());
    let control = format!("http://{}", standby.broker().addresses().control);
    let link = |line: &str| {
        let mut command = millrace(&["link"]);
        command.args(line.split(' ')).args(["--control", &control]);
        command.output().unwrap().status.success()
    };
    let has_line = |user: &str, [verb, action, decision]: [&str; 3]| {
        let fields = json!({
            "principal": user, "object": "queue/default/q",
            "verb": verb, "action": action, "decision": decision
        });
        logs(&source, &fields);
    };
    // A link keeps its connection, and with it its token, so each user gets a link of its own.
    let create = |user: &str, option: &str| {
        let credentials = standby.disk.data_dir().join("link-credentials").join(user);
        fs::create_dir_all(&credentials).unwrap();
        fs::write(credentials.join("token"), user).unwrap();
        let url = source.server();
        link(&format!(
            "create {user} --source {url} --queues default/*{option}"
        ))
    };

    create("without0", " --dry-run");
    has_line("without0", ["browse", "link_copy", "refused"]);

    assert!(create("with0", ""));
    has_line("with0", ["browse", "link_copy", "allowed"]);
    eventually("the link is promoted", || link("promote with0"));
    has_line("with0", ["manage", "link_promote", "allowed"]);
}
