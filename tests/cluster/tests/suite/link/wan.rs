//! The line between two regions: one address on loopback for all brokers of a cluster, with a round
//! trip of 100 ms. While it is cut, connections stay open and nothing arrives.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use millrace_test_kit::ports;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const ONE_WAY: Duration = Duration::from_millis(50);
const PIECE_BYTES: usize = 64 << 10;
/// Upper bound for what is on its way in one direction.
const PIECES_MAX: usize = 256;

pub(super) struct Wan {
    pub(super) url: String,
    pub(super) is_cut: watch::Sender<bool>,
    _relay: JoinSet<()>,
}

impl Wan {
    pub(super) async fn to(mut brokers: Vec<SocketAddr>) -> Result<Self> {
        let listener = TcpListener::bind(ports::free()?).await?;
        let url = format!("http://{}", listener.local_addr()?);
        let ((is_cut, cut), mut _relay) = (watch::channel(false), JoinSet::new());
        _relay.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, _)) = listener.accept().await {
                brokers.rotate_left(1);
                connections.spawn(connect(caller, brokers.clone(), cut.clone()));
            }
        });
        Ok(Self {
            url,
            is_cut,
            _relay,
        })
    }
}

async fn connect(
    mut caller: TcpStream,
    brokers: Vec<SocketAddr>,
    cut: watch::Receiver<bool>,
) -> Result<()> {
    let mut broker = TcpStream::connect(&brokers[..]).await?;
    caller.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_broker, to_broker)) = (caller.split(), broker.split());
    tokio::select! {
        ended = pass_on(from_caller, to_broker, cut.clone()) => ended,
        ended = pass_on(from_broker, to_caller, cut) => ended,
    }
}

async fn pass_on(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut cut: watch::Receiver<bool>,
) -> Result<()> {
    let (send, mut pieces) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let read = async move {
        let mut piece = vec![0; PIECE_BYTES];
        while let length @ 1.. = from.read(&mut piece).await? {
            send.send((Instant::now() + ONE_WAY, piece[..length].to_vec()))
                .await?;
        }
        anyhow::Ok(())
    };
    let write = async {
        while let Some((due, piece)) = pieces.recv().await {
            sleep_until(due).await;
            cut.wait_for(|is_cut| !is_cut).await?;
            to.write_all(&piece).await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(read, write).map(drop)
}
