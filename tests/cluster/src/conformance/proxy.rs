//! A proxy that reports the loss of its broker as nginx does: it resets each open stream with
//! `INTERNAL_ERROR`. All other frames of HTTP/2 pass unchanged.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;
const INTERNAL_ERROR: u32 = 2;
/// The connection stays open for this long after the resets, so that the client sees them first.
const LINGER: Duration = Duration::from_millis(500);

/// A running proxy, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct ResettingProxy {
    pub(super) url: String,
    _task: JoinSet<()>,
}

impl ResettingProxy {
    pub(super) async fn start(broker_url: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let broker = broker_url.trim_start_matches("http://").to_owned();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(serve(client, broker.clone()));
            }
        });
        Ok(Self { url, _task: task })
    }
}

async fn serve(mut client: TcpStream, broker: String) -> io::Result<()> {
    let mut broker = TcpStream::connect(broker).await?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_broker, mut to_broker) = broker.split();
    let open = Mutex::new(BTreeSet::new());
    let up = async {
        let mut preface = [0; PREFACE_BYTES];
        from_client.read_exact(&mut preface).await?;
        to_broker.write_all(&preface).await?;
        while let Ok(frame) = read_frame(&mut from_client).await {
            if frame[3] == HEADERS {
                locked(&open).insert(stream_id(&frame));
            }
            // The other direction notices the loss of the broker.
            drop(to_broker.write_all(&frame).await);
        }
        Ok(())
    };
    let down = async {
        while let Ok(frame) = read_frame(&mut from_broker).await {
            if frame[3] == RST_STREAM || (frame[3] == HEADERS && frame[4] & END_STREAM != 0) {
                locked(&open).remove(&stream_id(&frame));
            }
            to_client.write_all(&frame).await?;
        }
        let streams = std::mem::take(&mut *locked(&open));
        for id in streams {
            let mut reset = vec![0, 0, 4, RST_STREAM, 0];
            reset.extend(id.into_iter().chain(INTERNAL_ERROR.to_be_bytes()));
            to_client.write_all(&reset).await?;
        }
        tokio::time::sleep(LINGER).await; // polls: this is the fault
        Ok(())
    };
    tokio::select! {
        end = up => end,
        end = down => end,
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads a frame with its head: three bytes of length, the type, the flags, and the stream's id.
async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; HEAD_BYTES];
    from.read_exact(&mut frame).await?;
    let length = usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2]);
    frame.resize(HEAD_BYTES + length, 0);
    from.read_exact(&mut frame[HEAD_BYTES..]).await?;
    Ok(frame)
}

fn stream_id(frame: &[u8]) -> [u8; 4] {
    [frame[5], frame[6], frame[7], frame[8]]
}
