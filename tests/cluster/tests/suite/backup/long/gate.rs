//! A relay in front of the bucket that stops after a number of bytes, so that a test can act in the
//! middle of a transfer however fast the machine is.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::backup::traffic::LIMIT;

pub(super) struct Gate {
    pub(super) address: SocketAddr,
    /// Bytes that may still pass, in both directions together.
    allowed: watch::Sender<usize>,
    _relay: JoinSet<()>,
}

impl Gate {
    pub(super) async fn before(server: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, allowed) = (listener.local_addr()?, watch::Sender::new(usize::MAX));
        let (mut relay, shared) = (JoinSet::new(), allowed.clone());
        relay.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(connect(client, server, shared.clone()));
            }
        });
        Ok(Self {
            address,
            allowed,
            _relay: relay,
        })
    }

    pub(super) fn close_after(&self, bytes: usize) {
        self.allowed.send_replace(bytes);
    }

    pub(super) fn open(&self) {
        self.close_after(usize::MAX);
    }

    pub(super) async fn closed(&self) -> Result<()> {
        let mut allowed = self.allowed.subscribe();
        let closed = tokio::time::timeout(LIMIT, allowed.wait_for(|bytes| *bytes == 0)).await;
        closed.context("too few bytes came to the gate")??;
        Ok(())
    }
}

async fn connect(
    mut client: TcpStream,
    server: SocketAddr,
    allowed: watch::Sender<usize>,
) -> Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::select! {
        ended = pass(from_client, to_server, &allowed) => ended,
        ended = pass(from_server, to_client, &allowed) => ended,
    }
}

async fn pass(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    allowed: &watch::Sender<usize>,
) -> Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        allowed.subscribe().wait_for(|bytes| *bytes > 0).await?;
        allowed.send_modify(|bytes| *bytes = bytes.saturating_sub(length));
        to.write_all(&buffer[..length]).await?;
    }
}
