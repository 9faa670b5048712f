//! Checks the web page of a broker before its address is printed.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use millrace_test_kit::wait::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::output::tell;

const LIMIT: Duration = Duration::from_secs(60);

/// Prints the address once the overview shows the queue `billing`.
pub(crate) async fn announce(page: SocketAddr) -> Result<()> {
    let request = format!("GET / HTTP/1.1\r\nHost: {page}\r\nConnection: close\r\n\r\n");
    until("the page to show queue/billing", LIMIT, async || {
        let mut stream = TcpStream::connect(page).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut reply = Vec::new();
        tokio::time::timeout(LIMIT, stream.read_to_end(&mut reply)).await??;
        let reply = String::from_utf8_lossy(&reply);
        Ok((reply.starts_with("HTTP/1.1 200") && reply.contains("billing")).then_some(()))
    })
    .await?;
    tell(&format!("The web page is at http://{page}/"));
    Ok(())
}
