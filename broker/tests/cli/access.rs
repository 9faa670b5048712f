//! `serve --auth FILE`: who gets in with the command line, and what no log may have.

use std::fs;

use crate::node::{Node, TOPOLOGY, eventually, millrace, refused};

const ACCESS: &str = "\
users:
- {name: ann, tokenFile: ann.token}
- {name: bob, token: planted-bob, accessKey: {id: AK1, secret: planted-key}}
rights:
- {users: [ann], verbs: [publish], queues: ['default/*']}
- {users: [bob], verbs: [consume, browse], queues: [default/q]}
";

/// A node with the access file, which logs everything that it can.
fn node() -> Node {
    let mut node = Node::new(TOPOLOGY);
    fs::write(node.path("access.yaml"), ACCESS).unwrap();
    fs::write(node.path("ann.token"), "planted-ann\n").unwrap();
    fs::write(node.path("bob.token"), "planted-bob\n").unwrap();
    fs::write(node.path("eve.token"), "planted-eve\n").unwrap();
    fs::write(node.path("control.token"), "planted-control\n").unwrap();
    fs::create_dir(node.path("settings")).unwrap();
    let everything = "trace,h2=trace,hyper=trace,tower=trace,tonic=trace";
    fs::write(node.path("settings/log"), everything).unwrap();
    for (option, file) in [
        ("--auth", "access.yaml"),
        ("--control-token-file", "control.token"),
        ("--settings-dir", "settings"),
    ] {
        node.disk.set([option, &node.path(file)]);
    }
    node.start();
    node
}

#[test]
fn a_token_file_opens_what_the_access_file_grants_and_no_log_has_a_secret() {
    let node = node();
    let by = |who: &str, arguments: &[&str], input: &[u8]| {
        let token = node.path(&format!("{who}.token"));
        let arguments = [arguments, &["--token-file", &token]].concat();
        node.run(&arguments, input)
    };
    let (code, _, told) = by("ann", &["publish", "queue/q"], b"planted-body");
    assert_eq!(code, Some(0), "{told}");
    let (code, taken, told) = by("bob", &["peek", "queue/q"], b"");
    assert_eq!(code, Some(0), "{told}");
    assert!(String::from_utf8(taken).unwrap().contains("planted-body"));
    let mut all = String::new();
    for (who, arguments, words) in [
        ("bob", ["publish", "queue/q"], "bob may not publish"),
        ("ann", ["peek", "queue/q"], "ann may not browse"),
        ("ann", ["purge", "queue/q"], "ann may not manage"),
        ("eve", ["peek", "queue/q"], "no user has it"),
    ] {
        let (code, _, told) = by(who, &arguments, b"x");
        assert!(
            code != Some(0) && told.contains(words),
            "{who} {arguments:?}: {told}"
        );
        all += &told;
    }
    let (_, _, told) = node.run(&["peek", "queue/q"], b"");
    assert!(told.contains("no token was sent"), "{told}");

    let audit = || node.disk.last_audit_log();
    eventually("the audit log has a refusal", || {
        audit().contains("\"decision\":\"refused\"")
    });
    assert!(
        audit()
            .lines()
            .all(|line| line.starts_with('{') && line.contains("\"audit\""))
    );
    all += &audit();
    all += &node.disk.last_log();
    assert!(
        all.contains("TRACE"),
        "the log was not told to say everything"
    );
    let place = all.find("planted");
    let around = place.map(|at| all.get(at.saturating_sub(300)..at + 30));
    assert!(place.is_none(), "a secret is in: {around:?}");
}

#[test]
fn the_audit_log_says_what_was_done_and_nothing_else() {
    let node = node();
    let by = |who: &str, arguments: &[&str]| {
        let token = node.path(&format!("{who}.token"));
        node.text(&[arguments, &["--token-file", &token]].concat(), b"x")
    };
    by("ann", &["publish", "queue/q"]);
    by("control", &["pause", "queue/q"]);
    let control = format!("http://{}", node.broker().addresses().control);
    let mut nodes = millrace(&["nodes", "--control", &control]);
    nodes.env("MILLRACE_CONTROL_TOKEN_FILE", node.path("eve.token"));
    refused(&mut nodes, 1, &["control token is wrong"]);

    let has = |parts: &[&str]| {
        let audit = node.disk.last_audit_log();
        let mut lines = audit.lines();
        lines.any(|line| parts.iter().all(|part| line.contains(part)))
    };
    eventually("the wrong control token has a line", || {
        has(&[r#""port":"control""#, r#""decision":"refused""#])
    });
    assert!(has(&[r#""verb":"manage""#, r#""action":"pause""#]));
    assert!(has(&[r#""principal":"ann""#, r#""verb":"publish""#]));
    assert!(!has(&[r#""principal":"ann""#, "refused"]));

    let token = node.path("ann.token");
    let (code, _, told) = node.run(&["list", "--token-file", &token], b"");
    assert_eq!(code, Some(0), "{told}");
    assert!(
        told.contains("may browse") && !told.contains("there are no"),
        "{told}"
    );
}

#[test]
fn an_access_file_with_an_error_ends_the_start_with_its_line() {
    let node = Node::new(TOPOLOGY);
    let path = node.path("access.yaml");
    let serve = || {
        let mut command = node.command();
        command.args(["--auth", &path]);
        command
    };
    refused(&mut serve(), 2, &["cannot read access file"]);
    fs::write(&path, "mode: Enforce\nuser: []\n").unwrap();
    refused(&mut serve(), 2, &["line 2: user: there is no such field"]);
    fs::write(&path, "users: [{name: ann, tokenFile: absent}]\n").unwrap();
    refused(&mut serve(), 2, &["absent"]);
}
