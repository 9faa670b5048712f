//! Links to a single broker, managed by the command line. `long` has two clusters and faults.

mod long;
mod wan;

use std::fs;

use anyhow::{Result, ensure};
use millrace_client::Settle;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;
use millrace_test_kit::program::{self, Said};
use millrace_test_kit::wait::until;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::given::{self, SOON, assert_has};

const QUEUE: &str = "queue/default/orders";
const ALL: &str = "--topics default/* --queues default/*";

/// Runs a command at the port of the broker that it needs.
async fn run(broker: &Broker, line: &str, stdin: &str) -> Result<Said> {
    let line = match line.starts_with("link ") {
        true => format!("{line} --control http://{}", broker.addresses().control),
        false => format!("{line} --server {}", broker.url()),
    };
    program::run(program::command(&line)?, stdin).await
}

async fn says(broker: &Broker, line: &str) -> Result<String> {
    let said = run(broker, line, "").await?;
    ensure!(said.code == Some(0), "{line}: {said:?}");
    Ok(said.lines.join("\n"))
}

async fn refuses(broker: &Broker, line: &str, why: &str) -> Result<()> {
    let said = run(broker, line, "").await?;
    ensure!(
        said.code > Some(0) && said.stderr.contains(why),
        "{line}: no {why:?} in {said:?}"
    );
    Ok(())
}

/// Repeats a command until it prints a text.
async fn soon_says(broker: &Broker, line: &str, text: &str) -> Result<()> {
    let mut last = String::new();
    let look = async || {
        last = run(broker, line, "").await?.lines.join("\n");
        Ok(last.contains(text).then_some(()))
    };
    let found = until(text, 3 * SOON, look).await;
    found.map_err(|error| error.context(format!("{line}:\n{last}")))
}

/// Publishes each word to the queue and to the topic.
async fn publish(broker: &Broker, words: &str) -> Result<()> {
    for target in [QUEUE, "topic/events --partition 0"] {
        let line = format!("publish {target} --lines");
        let said = run(broker, &line, &words.replace(' ', "\n")).await?;
        ensure!(said.code == Some(0), "{said:?}");
    }
    Ok(())
}

async fn link(from: &Broker, to: &Broker, name: &str) -> Result<String> {
    says(
        to,
        &format!("link create {name} --source {} {ALL}", from.url()),
    )
    .await
}

async fn http(address: std::net::SocketAddr, path: &str) -> Result<String> {
    let (mut socket, mut reply) = (TcpStream::connect(address).await?, String::new());
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    socket.read_to_string(&mut reply).await?;
    Ok(reply)
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_go_on_after_a_planned_promotion_and_after_the_way_back() -> Result<()> {
    let ((_east, east), (_west, west)) = tokio::try_join!(given::broker(), given::broker())?;
    let next = "read topic/events --group audit --from earliest --count 1 --format raw";
    publish(&east, "one two").await?;
    link(&east, &west, "east").await?;
    soon_says(&west, "peek queue/orders", "two").await?;
    refuses(&west, "publish topic/events --message no", "read-only").await?;
    assert_has(&says(&west, "describe queue/orders").await?, "by link east");
    assert_has(
        &says(&west, "link promote east --dry-run").await?,
        "nothing",
    );

    let consumes = async |broker: &Broker, word: &str| {
        let client = broker.client()?;
        let taken = given::take(&client, QUEUE).await?;
        assert_eq!(taken.message.payload, word.as_bytes());
        given::settle(&client, QUEUE, &taken, Settle::Accept).await??;
        assert_eq!(says(broker, next).await?, word);
        anyhow::Ok(())
    };
    consumes(&east, "one").await?;
    says(&west, "link promote east").await?;
    refuses(&east, "publish queue/orders --message no", "read-only").await?;
    refuses(&east, "consume queue/orders --wait 60s", "handed over").await?;
    publish(&west, "three").await?;
    consumes(&west, "two").await?;

    link(&west, &east, "west").await?;
    says(&east, "link promote west").await?;
    consumes(&east, "three").await?;
    let all = "read topic/events --from earliest --format json";
    assert_eq!(says(&east, all).await?, says(&west, all).await?);
    says(&west, "link delete east").await?;
    refuses(&west, "link show east", "has no link").await
}

async fn three_brokers() -> Result<Nodes> {
    let mut nodes = Nodes::new(3, given::TOPOLOGY, &[]).await?;
    nodes.start_all().await?;
    nodes.whole().await?;
    Ok(nodes)
}

async fn learns_the_source(disk: &Node) -> Result<()> {
    let file = disk.data_dir().join("link-sources.json");
    let look = async || Ok(file.exists().then_some(()));
    until("the source's brokers to be known", SOON, look).await
}

async fn copies(from: &Broker, to: &Broker, word: &str) -> Result<()> {
    publish(from, word).await?;
    soon_says(to, "peek queue/orders", word).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_goes_on_without_the_broker_that_it_names() -> Result<()> {
    let (mut east, mut west) = tokio::try_join!(three_brokers(), three_brokers())?;
    link(east.broker(0)?, west.broker(0)?, "east").await?;
    copies(east.broker(1)?, west.broker(0)?, "before").await?;
    for node in 0..3 {
        learns_the_source(west.disk(node)).await?;
    }

    east.kill(0);

    // One of them drives the link.
    for node in 0..3 {
        west.kill(node);
        let other = west.broker((node + 1) % 3)?;
        copies(east.broker(1)?, other, &format!("without-{node}")).await?;
        west.start(node).await?;
    }
    west.stop_all().await?;
    west.start_all().await?;
    copies(east.broker(1)?, west.broker(0)?, "restarted").await?;
    says(west.broker(0)?, "link promote east").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_goes_on_without_a_named_broker_that_is_cut_off_from_its_peers() -> Result<()> {
    let (east, (disk, west)) = tokio::try_join!(three_brokers(), given::broker())?;
    link(east.broker(0)?, &west, "east").await?;
    copies(east.broker(1)?, &west, "before").await?;
    learns_the_source(&disk).await?;

    east.isolate(0);

    copies(east.broker(1)?, &west, "after").await?;
    says(&west, "link promote east").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_way_back_from_a_forced_promotion_saves_what_only_the_old_side_has() -> Result<()> {
    let (mut disk, east) = given::broker().await?;
    let page = ports::free()?;
    let mut west = Node::new("")?.with(["--ui-listen", &page.to_string()]);
    let west = west.start().await?;
    publish(&east, "shared").await?;
    link(&east, &west, "east").await?;
    soon_says(&west, "peek queue/orders", "shared").await?;
    soon_says(&west, "read topic/events --from earliest", "shared").await?;

    east.kill();
    until("the lag to grow", SOON, async || {
        let shown: Value = serde_json::from_str(&says(&west, "link show east --json").await?)?;
        Ok(
            (shown["lag_seconds"].as_f64() > Some(2.0) && shown["problem"].is_string())
                .then_some(()),
        )
    })
    .await?;
    let metrics = http(west.addresses().metrics, "/metrics").await?;
    assert_has(&metrics, "millrace_link_lag_seconds{link=\"east\"}");
    assert_has(&http(page, "/links").await?, "the source http://");
    soon_says(&west, "overview", "link/east").await?;
    assert_has(
        &says(&west, "link promote east --force").await?,
        "Lost if forced",
    );
    publish(&west, "new").await?;

    let east = disk.start().await?;
    publish(&east, "stray").await?;
    link(&west, &east, "west").await?;
    soon_says(&east, "link discard west --dry-run", "0:1..2").await?;
    let taken = format!(
        "link discard west --save {}",
        disk.file("topology.yaml").display()
    );
    refuses(&east, &taken, "nothing was deleted").await?;
    let file = disk.file("saved.jsonl");
    says(
        &east,
        &format!("link discard west --save {}", file.display()),
    )
    .await?;
    let saved = fs::read_to_string(file)?;
    assert_eq!(saved.matches("stray").count(), 2, "{saved}");
    soon_says(&east, "peek queue/orders --format raw", "shared\nnew").await?;
    soon_says(
        &east,
        "read topic/events --from earliest --format raw",
        "shared\nnew",
    )
    .await?;
    let said = run(&west, "publish queue/orders --lines --format json", &saved).await?;
    ensure!(said.code == Some(0), "{said:?}");
    soon_says(&east, "peek queue/orders", "stray").await
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_records_return_to_their_partitions_and_others_follow_their_key() -> Result<()> {
    let (_disk, broker) = given::broker().await?;
    let line = |address: &str, partition: u32| {
        let place = format!(r#""address": "topic/default/{address}", "partition": {partition}"#);
        format!("{{{place}, \"key\": \"k\", \"payload\": \"{address}\"}}\n")
    };
    let lines = ["events", "other"].map(|it| line(it, 0) + &line(it, 1));

    let publish = "publish topic/events --lines --format json";
    let said = run(&broker, publish, &lines.concat()).await?;

    ensure!(said.code == Some(0), "{said:?}");
    let mut found = Vec::new();
    for partition in 0..2 {
        let read = format!("read topic/events --partition {partition} --from earliest");
        let text = says(&broker, &format!("{read} --format raw")).await?;
        found.push((
            text.matches("events").count(),
            text.matches("other").count(),
        ));
    }
    found.sort_unstable();
    assert_eq!(found, [(1, 0), (1, 2)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_keep_the_bindings_and_settings_of_their_source() -> Result<()> {
    let mut east = Node::new("")?.with(["--client-objects", "10"]);
    let mut west = Node::new("")?.with(["--client-objects", "10"]);
    let (east, west) = tokio::try_join!(east.start(), west.start())?;
    says(&east, "declare topic/fan --exchange fanout").await?;
    says(&east, "declare queue/work topic/log").await?;
    says(&east, "bind queue/work topic/fan").await?;
    let queues = format!(
        "link create east --source {} --queues default/*",
        east.url()
    );
    refuses(&west, &queues, "needs topic/default/fan").await?;
    link(&east, &west, "east").await?;
    let route = "route topic/fan --subject any";
    soon_says(&west, route, "queue/default/work").await?;
    soon_says(&west, "link show east", "topic/default/log").await?;

    refuses(
        &west,
        "change topic/log --retention-messages 1",
        "read-only",
    )
    .await?;
    says(&west, "unbind queue/work topic/fan").await?;
    soon_says(&west, route, "queue/default/work").await?;

    let keeping = format!("link create east --source {} {ALL}", east.url());
    says(&west, &format!("{keeping} --follow-deletions=false")).await?;
    says(&east, "delete topic/log --force").await?;
    says(&east, "declare topic/log").await?;
    soon_says(&west, "link show east", "SourceReplaced").await?;
    refuses(&west, "link discard east --dry-run", "--only").await?;

    let published = run(&east, "publish queue/work --lines", "kept").await?;
    ensure!(published.code == Some(0), "{published:?}");
    soon_says(&west, "peek queue/work", "kept").await?;
    says(&west, &format!("{keeping} --follow-deletions")).await?;
    says(&east, "delete queue/work --force").await?;
    soon_says(&west, "link show east", "queue/default/work.deleted-").await?;
    let status: serde_json::Value =
        serde_json::from_str(&says(&west, "link show east -o json").await?)?;
    let aside = status["set_aside"][0]["address"]
        .as_str()
        .unwrap_or_default();
    says(&west, &format!("link restore {aside}")).await?;
    let consumed = says(&west, &format!("consume {aside} --count 1")).await?;
    ensure!(consumed.contains("kept"), "{consumed}");
    says(&west, "link promote east").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_promotion_waits_for_policies_and_copied_ones_govern_only_copies() -> Result<()> {
    let mut east = Node::new("")?.with(["--client-objects", "10"]);
    let mut west = Node::new("")?.with(["--client-objects", "10"]);
    let file = east.file("policy.yaml");
    let policy = "apiVersion: millrace.dev/v1alpha1\nkind: QueuePolicy\nmetadata: {name: short}\n\
                  spec: {pattern: work, defaults: {limits: {maxMessages: 5}}}";
    fs::write(&file, policy)?;
    let apply = format!("policy apply {}", file.display());
    let (east, west) = tokio::try_join!(east.start(), west.start())?;
    says(&east, &apply).await?;
    says(&east, "declare queue/work queue/other").await?;
    says(&west, "declare queue/own-work").await?;
    let create = format!("link create east --source {} {ALL}", east.url());
    says(&west, &format!("{create} --copy-policies=false")).await?;
    soon_says(&west, "link show", "default/work: the policies here").await?;
    soon_says(&west, "link show east", "default/short").await?;
    refuses(&west, "link promote east", "the policies here").await?;

    says(&west, &format!("{create} --copy-policies")).await?;
    soon_says(&west, "policy list", "short").await?;
    refuses(&west, "policy delete short", "at the source").await?;
    says(&west, "link promote east").await?;

    says(&west, "declare queue/new-work").await?;
    let takes_six = async |queue: &str| {
        let line = format!("publish queue/{queue} --lines");
        anyhow::Ok(run(&west, &line, "1\n2\n3\n4\n5\n6").await?.code == Some(0))
    };
    for (queue, is_governed) in [("work", true), ("new-work", true), ("own-work", false)] {
        ensure!(takes_six(queue).await? != is_governed, "{queue}");
    }
    says(&west, "policy delete short").await?;
    ensure!(takes_six("work").await?, "the deleted policy still governs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exchange_that_comes_later_and_outside_the_link_is_named_until_it_is_declared_here()
-> Result<()> {
    let mut east = Node::new("")?.with(["--client-objects", "10"]);
    let mut west = Node::new("")?.with(["--client-objects", "10"]);
    let (east, west) = tokio::try_join!(east.start(), west.start())?;
    says(&east, "declare queue/work").await?;
    let create = format!("link create east --source {}", east.url());
    says(&west, &format!("{create} --queues default/*")).await?;
    soon_says(&west, "link promote east --dry-run", "nothing").await?;

    says(&east, "declare topic/fan --exchange fanout").await?;
    says(&east, "bind queue/work topic/fan").await?;

    soon_says(&west, "link promote east --dry-run", "topic/default/fan").await?;
    says(&west, "declare topic/fan --exchange fanout").await?;
    soon_says(&west, "route topic/fan --subject any", "queue/default/work").await?;
    soon_says(&west, "link promote east --dry-run", "nothing").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_address_ca_token_or_pattern_is_named_and_changes_nothing() -> Result<()> {
    let access = "users: [{name: west, token: right-secret}]\n\
                  rights: [{users: [west], verbs: [browse], queues: ['*/*'], topics: ['*/*']}]";
    let certificate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]);
    let (mut east, own) = (Node::new(given::TOPOLOGY)?, certificate()?);
    for (option, content) in [
        ("--auth", access.to_owned()),
        ("--tls-certificate", own.cert.pem()),
        ("--tls-key", own.signing_key.serialize_pem()),
    ] {
        let file = east.file(option);
        fs::write(&file, content)?;
        east.set([option, &file.to_string_lossy()]);
    }
    let (east, (disk, west)) = tokio::try_join!(east.start(), given::broker())?;
    let create = |url: &str| format!("link create east --source {url} {ALL}");
    let right = create(&east.url().replace("http", "https"));
    for (line, why) in [
        (create(&format!("http://{}", ports::free()?)), "refused"),
        (create(&west.url()), "itself"),
        (
            create(&west.url().replace("//", "//me:url-secret@")),
            "HOST:PORT",
        ),
        (
            create(&format!("http://{}", east.addresses().control)),
            "not the gRPC port",
        ),
        (right.replace("east", "../east"), "lower-case"),
        (right.replace("default/", ""), "NAMESPACE/NAME"),
    ] {
        refuses(&west, &line, why).await?;
    }
    let files = disk.data_dir().join("link-credentials/east");
    fs::create_dir_all(&files)?;
    for (name, content, why) in [
        (
            "ca.crt",
            certificate()?.cert.pem(),
            "not in the link's ca.crt",
        ),
        ("ca.crt", own.cert.pem(), "the link's login"),
        ("username", "west\r\n".to_owned(), "only one of username"),
        ("password", "wrong-secret".to_owned(), "the link's login"),
        ("token", "two-secret\nlines".to_owned(), "one line"),
        ("token", "wrong-secret".to_owned(), "the link's login"),
    ] {
        fs::write(files.join(name), content)?;
        refuses(&west, &right, why).await?;
    }
    fs::write(files.join("token"), "right-secret\n")?;
    assert_has(&says(&west, &format!("{right} --dry-run")).await?, QUEUE);
    fs::remove_file(files.join("token"))?;
    fs::write(files.join("password"), "\u{feff}right-secret\n")?;
    assert_has(&says(&west, &format!("{right} --dry-run")).await?, QUEUE);
    given::publish(&west.client()?, "queue/default/small", "own").await?;
    refuses(&west, &right, "queue/default/small").await?;
    assert_eq!(says(&west, "link show --json").await?, "[]");

    let right = right.replace("--queues default/*", "--queues default/orders");
    says(&west, &right).await?;
    refuses(&west, &right.replace("east", "other"), "overlap").await?;
    assert!(!(west.log() + &east.log()).contains("-secret"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_gets_retained_and_delayed_messages_only_with_a_rule_for_all_subjects() -> Result<()>
{
    let rules = "storage: None, subjects: [{users: [app], publish: ['#'], subscribe: ['#']}]";
    let topology = [("devices", ""), ("later", ", delayed: true")].map(|(name, more)| {
        let head = "---\napiVersion: millrace.dev/v1alpha1\nkind: Topic";
        format!("{head}\nmetadata: {{name: {name}}}\nspec: {{{rules}{more}}}\n")
    });
    let access = "users: [{name: app, token: app-secret}, {name: support, token: other-secret}]\n\
        rights: [{users: [app, support], verbs: [browse, publish], topics: ['*/*']}]";
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let mut node = Node::new(&topology.concat())?;
    for (option, content) in [
        ("--auth", access.to_owned()),
        ("--tls-certificate", own.cert.pem()),
        ("--tls-key", own.signing_key.serialize_pem()),
    ] {
        let file = node.file(option);
        fs::write(&file, content)?;
        node.set([option, &file.to_string_lossy()]);
    }
    let (east, (app_disk, app), (support_disk, support)) =
        tokio::try_join!(node.start(), given::broker(), given::broker())?;
    let files = [&app_disk, &support_disk].map(|it| it.data_dir().join("link-credentials/east"));
    for (files, token) in files.iter().zip(["app-secret", "other-secret"]) {
        fs::create_dir_all(files)?;
        fs::write(files.join("ca.crt"), own.cert.pem())?;
        fs::write(files.join("token"), token)?;
    }
    let (url, login) = (east.url().replace("http", "https"), files[0].display());
    let set = format!(
        "last-values set pin -e topic/devices --message 1234 --server {url} \
         --token-file {login}/token --tls-authorities {login}/ca.crt"
    );
    let said = program::run(program::command(&set)?, "").await?;
    ensure!(said.code == Some(0), "{said:?}");

    let create = format!("link create east --source {url} --topics default/*");
    says(&app, &create).await?;
    refuses(&support, &create, "topic/default/later is not copied").await?;
    says(&support, &create.replace('*', "devices")).await?;

    let (show, list) = ("link show east", "last-values list # -e topic/devices");
    soon_says(&app, list, "1234").await?;
    soon_says(&app, show, "topic/default/later").await?;
    soon_says(&support, show, "rules by subject").await?;
    assert!(!says(&support, list).await?.contains("1234"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_side_closes_without_a_reply_to_a_kafka_consumer_that_joins() -> Result<()> {
    // Version 0 of JoinGroup, for the group `g` and the topic `events`.
    const JOIN: &[u8] = b"\0\0\0\x3a\0\x0b\0\0\0\0\0\x01\0\0\0\x01g\0\0\x75\x30\0\0\0\x08consumer\
        \0\0\0\x01\0\x05range\0\0\0\x0e\0\0\0\0\0\x01\0\x06events";
    let kafka = ports::free()?;
    let mut east = Node::new(given::TOPOLOGY)?.with(["--kafka-listen", &kafka.to_string()]);
    let (east, (_west, west)) = tokio::try_join!(east.start(), given::broker())?;
    link(&east, &west, "east").await?;

    says(&west, "link promote east").await?;

    until("a join to get no reply", SOON, async || {
        let mut socket = TcpStream::connect(kafka).await?;
        socket.write_all(JOIN).await?;
        Ok(socket.read_u8().await.is_err().then_some(()))
    })
    .await
}
