//! Forwards a local port to a pod or Service with `kubectl port-forward`, or to the API server with
//! `kubectl proxy`. Dropping it ends the process.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use crate::shell::Shell;
use crate::wait;

/// Time limit until a pod can be reached that was just created.
const LIMIT: Duration = Duration::from_secs(60);

/// A forwarded port.
#[derive(Debug)]
pub(crate) struct Forward {
    child: Child,
    port: u16,
}

impl Forward {
    /// Forwards a free local port to `port` of `object` (`pod/NAME` or `service/NAME`).
    ///
    /// # Errors
    /// When there is no pod to forward to within a minute.
    pub(crate) fn to(shell: &Shell, namespace: &str, object: &str, port: u16) -> Result<Self> {
        Self::between(shell, namespace, object, &format!(":{port}"))
    }

    /// Like `to`, for `ports` of the form `LOCAL:REMOTE`.
    ///
    /// # Errors
    /// As `to`; also when the local port is taken.
    pub(crate) fn between(
        shell: &Shell,
        namespace: &str,
        object: &str,
        ports: &str,
    ) -> Result<Self> {
        let what = format!("a way to {object} port {ports}");
        let arguments = ["port-forward", "-n", namespace, object, ports];
        wait::until(&what, LIMIT, || Self::once(shell, &arguments).map(Some))
    }

    /// Forwards a free local port to the API server, over HTTP and with the rights of this
    /// kubeconfig.
    ///
    /// # Errors
    /// When kubectl does not start.
    pub(crate) fn api(shell: &Shell) -> Result<Self> {
        Self::once(shell, &["proxy", "--port=0"])
    }

    /// The local port, on 127.0.0.1.
    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    /// URL of the local port: `http://127.0.0.1:PORT`.
    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    fn once(shell: &Shell, arguments: &[&str]) -> Result<Self> {
        let mut command = shell.kubectl_command(arguments);
        // Later errors are only about connections that ended with a killed pod.
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .context("kubectl")?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        let mut lines = BufReader::new(stdout);
        let mut line = String::new();
        lines.read_line(&mut line)?;
        // kubectl prints a line for each connection, and ends if nobody reads them.
        thread::spawn(move || io::copy(&mut lines, &mut io::sink()));
        let Some(port) = forwarded_port(&line) else {
            stop(&mut child);
            bail!("kubectl {} says {:?}", arguments.join(" "), line.trim());
        };
        Ok(Self { child, port })
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        stop(&mut self.child);
    }
}

fn stop(child: &mut Child) {
    // An error means that the process has ended already.
    drop(child.kill());
    drop(child.wait());
}

/// Parses the port in `Forwarding from 127.0.0.1:40001 -> 7070` or
/// `Starting to serve on 127.0.0.1:40001`.
fn forwarded_port(line: &str) -> Option<u16> {
    let known = [
        "Forwarding from 127.0.0.1:",
        "Starting to serve on 127.0.0.1:",
    ];
    let from = known.iter().find_map(|known| line.strip_prefix(known))?;
    from.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_read_from_what_kubectl_says() {
        assert_eq!(
            forwarded_port("Forwarding from 127.0.0.1:40001 -> 7070\n"),
            Some(40001)
        );
        assert_eq!(
            forwarded_port("Starting to serve on 127.0.0.1:40002\n"),
            Some(40002)
        );
        assert_eq!(forwarded_port("error: unable to forward\n"), None);
    }
}
