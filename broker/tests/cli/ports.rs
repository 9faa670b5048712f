//! What the command line says when it has reached the wrong port, or one that it does not trust.

use crate::node::{Node, TOPOLOGY, millrace, refused};

#[test]
fn a_certificate_that_is_not_trusted_is_named_with_the_way_out() {
    let mut node = Node::new(TOPOLOGY);
    for name in ["own", "other"] {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(node.path(&format!("{name}.pem")), made.cert.pem()).unwrap();
        std::fs::write(node.path(name), made.signing_key.serialize_pem()).unwrap();
    }
    std::fs::write(node.path("none.pem"), "").unwrap();
    let (certificate, key) = (node.path("own.pem"), node.path("own"));
    node.disk.set(["--tls-certificate", &certificate]);
    node.disk.set(["--tls-key", &key]);
    node.start();

    let server = node.server().replace("http:", "https:");
    let consume = |trusted: &str| {
        let mut command = millrace(&["consume", "queue/q", "--wait", "1ms", "--server", &server]);
        command.env_remove("SSL_CERT_DIR");
        command.env("SSL_CERT_FILE", node.path(trusted));
        command
    };
    let words = ["certificate", "--tls-authorities"];
    refused(&mut consume("other.pem"), 3, &words);
    refused(&mut consume("none.pem"), 2, &["--tls-authorities"]);
    let mut trusting = consume("none.pem");
    let output = trusting.args(["--tls-authorities", &certificate]).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn http_at_a_port_that_requires_tls_is_told_to_use_https() {
    let mut node = Node::new(TOPOLOGY);
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (certificate, key) = (node.path("own.pem"), node.path("own"));
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    node.disk.set(["--tls-certificate", &certificate]);
    node.disk.set(["--tls-key", &key]);
    node.disk.set(["--grpc-tls", "required"]);
    node.start();

    let mut list = millrace(&["list", "--server", &node.server()]);
    refused(&mut list, 3, &["requires TLS", "https://"]);
}

#[test]
fn a_verb_at_the_wrong_port_is_told_the_right_one() {
    let node = Node::serving(TOPOLOGY);
    let control = format!("http://{}", node.broker().addresses().control);
    let clients = node.server();
    let number = |url: &str| url.rsplit(':').next().unwrap().to_owned();
    let mut list = millrace(&["list", "--server", &control]);
    refused(&mut list, 1, &["client port", &number(&clients)]);
    let mut nodes = millrace(&["nodes", "--control", &clients]);
    refused(&mut nodes, 1, &["control port", &number(&control)]);
    let mut set_shards = millrace(&["set-shards", "24", "--control", &clients]);
    refused(&mut set_shards, 1, &["control port", &number(&control)]);
}
