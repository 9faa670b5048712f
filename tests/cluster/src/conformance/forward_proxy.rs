//! A forward proxy that answers HTTP's `CONNECT`. It is the only way to the broker, whose name no
//! other program can resolve.

use std::io;
use std::net::SocketAddr;

use anyhow::Result;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The name of the broker behind the proxy.
pub(super) const HOST: &str = "broker.invalid";
pub(super) const PORT: u16 = 7070;

/// Starts a proxy, which ends with `tasks`. Returns its URL.
pub(super) async fn start(broker: SocketAddr, tasks: &mut JoinSet<()>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tasks.spawn(async move {
        let mut tunnels = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            tunnels.spawn(tunnel(client, broker));
        }
    });
    Ok(url)
}

async fn tunnel(client: TcpStream, broker: SocketAddr) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut client = BufReader::new(client);
    let mut head = String::new();
    while client.read_line(&mut head).await? > "\r\n".len() {}
    if !head.starts_with(&format!("CONNECT {HOST}:{PORT} ")) {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await;
    }
    let Ok(mut broker) = TcpStream::connect(broker).await else {
        return client.write_all(b"HTTP/1.1 502 Bad Gateway\r\n\r\n").await;
    };
    broker.set_nodelay(true)?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    copy_bidirectional(&mut client, &mut broker).await.map(drop)
}
