//! Tests `spec.listeners.ui` and `kubectl millrace ui`, in the cluster of the cases about KEDA.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::plugin::millrace;
use super::replicas::wait_stable;
use super::verdicts::FORGOTTEN;
use crate::case::{Case, Need, Verdict};
use crate::world::{CLUSTER, SHOP, World};

const ANSWER_LIMIT: Duration = Duration::from_secs(60);

pub(super) const CASES: &[Case] = &[Case {
    name: "kubectl millrace ui logs a browser in, once, and the page shows the queues",
    need: Need::None,
    run: opened,
}];

fn opened(world: &mut World) -> Result<Verdict> {
    // The cases about KEDA have a cluster without listeners, as in the manual.
    let (object, patch) = (
        format!("brokercluster/{CLUSTER}"),
        r#"{"spec":{"listeners":{"ui":{"port":7074}}}}"#,
    );
    world
        .shell
        .kubectl(&["patch", "-n", SHOP, &object, "--type=merge", "-p", patch])?;
    wait_stable(world, SHOP)?;
    let mut command = millrace(world, ["ui", "--no-browser"])?;
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let browsed = browse(&mut child);
    // An error means that the process has ended already.
    drop(child.kill());
    child.wait()?;
    browsed.map(|()| Verdict::Holds)
}

fn browse(child: &mut Child) -> Result<()> {
    let mut url = String::new();
    BufReader::new(child.stdout.as_mut().context("stdout is piped")?).read_line(&mut url)?;
    let parts = url.trim().strip_prefix("http://");
    let parts = parts.and_then(|rest| rest.split_once('/'));
    let (host, login) = parts.with_context(|| format!("{url:?} is no URL"))?;

    let stranger = get(host, "queues", "")?;
    ensure!(stranger.starts_with("HTTP/1.1 401"), "{stranger}");
    let reply = get(host, login, "")?;
    let cookie = reply.lines().find_map(|it| it.strip_prefix("set-cookie: "));
    let cookie = cookie.and_then(|it| it.split(';').next());
    let cookie = cookie.with_context(|| format!("no cookie: {reply}"))?;
    let again = get(host, login, "")?;
    ensure!(
        !again.contains("set-cookie"),
        "the code works twice: {again}"
    );
    for path in ["", "queues"] {
        let page = get(host, path, cookie)?;
        ensure!(page.starts_with("HTTP/1.1 200"), "{page}");
        ensure!(page.contains(FORGOTTEN), "{page}");
    }
    Ok(())
}

/// The whole reply, with its status line.
fn get(host: &str, path: &str, cookie: &str) -> Result<String> {
    let mut socket = TcpStream::connect(host)?;
    socket.set_read_timeout(Some(ANSWER_LIMIT))?;
    let headers = format!("host: {host}\r\ncookie: {cookie}\r\nconnection: close");
    socket.write_all(format!("GET /{path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
    let mut reply = String::new();
    socket.read_to_string(&mut reply)?;
    Ok(reply)
}
