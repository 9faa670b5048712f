//! Which writes reach the socket, and when.

use std::future::poll_fn;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::*;

/// A socket that records its writes.
#[derive(Default)]
struct Recorder(Vec<Vec<u8>>);

impl AsyncWrite for Recorder {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.push(bytes.to_vec());
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn holding<S>(socket: S) -> Coalescing<S> {
    Coalescing {
        direct_left: 0,
        ..Coalescing::new(socket)
    }
}

async fn frame(socket: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) {
    socket.write_all(bytes).await.unwrap();
    socket.flush().await.unwrap();
}

/// Flushes whenever the task is woken, as HTTP/2 does, until nothing is held.
async fn flushed(socket: &mut Coalescing<Recorder>) {
    poll_fn(|context| {
        ready!(Pin::new(&mut *socket).poll_flush(context)).unwrap();
        match socket.held.capacity() {
            0 => Poll::Ready(()),
            _ => Poll::Pending,
        }
    })
    .await;
}

#[tokio::test]
async fn frames_share_a_write_that_needs_no_further_event() {
    let mut socket = holding(Recorder::default());
    for bytes in [b"a", b"b", b"c"] {
        frame(&mut socket, bytes).await;
    }
    flushed(&mut socket).await;
    assert_eq!(socket.socket.0, [b"abc"]);
}

#[tokio::test]
async fn lone_frames_are_rarely_held_until_frames_come_together_again() {
    let mut socket = Coalescing::new(Recorder::default());
    let mut held = 0;
    for _ in 0..330 {
        frame(&mut socket, b"a").await;
        held += socket.writes;
        flushed(&mut socket).await;
    }
    assert_eq!((held, socket.socket.0.len()), (10, 330));

    for _ in 0..100 {
        frame(&mut socket, b"b").await;
    }
    flushed(&mut socket).await;
    assert_eq!(socket.socket.0.len(), 330 + 32 + 1);
}

#[tokio::test]
async fn held_bytes_are_bounded_and_go_before_a_large_write_and_the_end() {
    let mut socket = holding(Recorder::default());
    for _ in 0..5 {
        frame(&mut socket, &[1; WRITE_BYTES_MAX]).await;
    }
    frame(&mut socket, &[2; WRITE_BYTES_MAX + 1]).await;
    frame(&mut socket, &[3]).await;
    socket.shutdown().await.unwrap();

    let writes: Vec<usize> = socket.socket.0.iter().map(Vec::len).collect();
    let expected = [HELD_BYTES_MAX, WRITE_BYTES_MAX, WRITE_BYTES_MAX + 1, 1];
    assert_eq!(writes, expected);
}

#[tokio::test]
async fn a_task_that_only_reads_sends_everything_in_order_through_a_narrow_socket() {
    let (near, mut far) = duplex(7);
    let sizes = [1, 300, WRITE_BYTES_MAX, 20_000, 5, 9_000, 40, 40];
    let frames: Vec<Vec<u8>> = (0..).zip(sizes).map(|(n, size)| vec![n; size]).collect();
    let expected = frames.concat();
    let asking = tokio::spawn(async move {
        let mut socket = holding(near);
        for bytes in frames {
            socket.direct_left = 0;
            frame(&mut socket, &bytes).await;
        }
        socket.read_u8().await.unwrap()
    });

    let mut arrived = vec![0; expected.len()];
    far.read_exact(&mut arrived).await.unwrap();
    far.write_u8(42).await.unwrap();

    assert_eq!(arrived, expected);
    assert_eq!(asking.await.unwrap(), 42);
}
