//! Tests of silent, slow and closing connections, and of a listener without free places.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// Longer than any of these tests takes.
const LONG: Duration = Duration::from_secs(60);

/// Creates a listener with a time limit for the first bytes, and returns its address.
async fn connections(greeting_max: Duration, stop: &Stop) -> (Acceptor, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connections = Acceptor {
        greeting: GreetingLimits {
            silence: LONG,
            total: greeting_max,
        },
        ..Acceptor::new(listener, stop)
    };
    (connections, address)
}

/// The error that ends a connection after its client has sent only the bytes `said`.
async fn end(greeting_max: Duration, stop: &Stop, said: &[u8]) -> io::ErrorKind {
    let (mut connections, address) = connections(greeting_max, stop).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(said).await.unwrap();
    let mut connection = connections.next().await.unwrap();
    let end = connection.read_to_end(&mut Vec::new()).await;
    drop(client);
    end.unwrap_err().kind()
}

#[tokio::test]
async fn one_connection_too_many_is_closed_and_its_place_comes_back() {
    let (connections, address) = connections(LONG, &Stop::default()).await;
    let mut connections = connections.with_places(1);
    let _client = TcpStream::connect(address).await.unwrap();
    let first = connections.next().await.unwrap();
    first.recognition().give();

    let mut refused = TcpStream::connect(address).await.unwrap();
    let mut closed = async move { refused.read(&mut [0]).await }.boxed();
    tokio::select! {
        more = connections.next() => panic!("taken: {more:?}"),
        end = &mut closed => assert!(matches!(end, Ok(0) | Err(_))),
    }
    drop(first);
    let _client = TcpStream::connect(address).await.unwrap();
    connections.next().await.unwrap();
}

#[tokio::test]
async fn a_new_connection_takes_the_place_of_the_oldest_stranger() {
    let (connections, address) = connections(LONG, &Stop::default()).await;
    let mut connections = connections.with_places(3);
    let mut connect = async || {
        let client = TcpStream::connect(address).await.unwrap();
        (client, connections.next().await.unwrap())
    };
    // Connections that have ended are forgotten on the way.
    let (_client, known) = connect().await;
    known.recognition().give();
    let (_client, mut oldest) = connect().await;
    for _ in 0..10 {
        connect().await;
    }
    let (_client, newer) = connect().await;
    // This stranger reads nothing, so its connection waits for the socket.
    let stuck = tokio::spawn(async move {
        loop {
            if let Err(error) = oldest.write_all(&[0; 1 << 16]).await {
                return error.kind();
            }
        }
    });
    tokio::task::yield_now().await;

    let (_client, newest) = connect().await;

    let end = tokio::time::timeout(LONG, stuck).await.unwrap();
    assert_eq!(end.unwrap(), io::ErrorKind::ConnectionAborted);
    for mut staying in [known, newer, newest] {
        staying.write_all(b"a").await.unwrap();
    }
}

#[tokio::test]
async fn a_client_that_does_not_finish_its_greeting_in_time_is_closed() {
    let soon = Duration::from_millis(20);
    for said in [&b""[..], b"PRI * HTTP/2.0", &[b'P'; 1_000]] {
        let end = end(soon, &Stop::default(), said).await;
        assert_eq!(end, io::ErrorKind::TimedOut, "after {said:?}");
    }
}

#[tokio::test]
async fn a_drain_waits_for_greetings_a_moment_only() {
    let stop = Stop::default();
    stop.drain();
    assert_eq!(end(LONG, &stop, b"PRI").await, io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn a_client_that_has_greeted_may_be_quiet() {
    let soon = Duration::from_millis(20);
    let (mut connections, address) = connections(soon, &Stop::default()).await;
    let mut client = TcpStream::connect(address).await.unwrap();
    let mut connection = connections.next().await.unwrap();
    connection.link().greeted();
    // This connection is younger, so the time limit has passed for both when it ends.
    let later = async {
        let _silent = TcpStream::connect(address).await.unwrap();
        let mut silent = connections.next().await.unwrap();
        silent.read_u8().await.unwrap_err();
        client.write_all(b"a").await.unwrap();
    };
    let (read, ()) = tokio::join!(connection.read_u8(), later);
    assert_eq!(read.unwrap(), b'a');
}

#[tokio::test]
async fn the_time_in_which_the_node_does_not_read_is_not_the_silence_of_its_client() {
    let (mut connections, address) = connections(LONG, &Stop::default()).await;
    connections.greeting.silence = Duration::from_millis(20);
    let mut client = TcpStream::connect(address).await.unwrap();
    let mut connection = connections.next().await.unwrap();
    assert!(connection.read_u8().now_or_never().is_none());
    client.write_all(b"a").await.unwrap();
    // This connection is younger, so the time limit has passed for both when it ends.
    let _silent = TcpStream::connect(address).await.unwrap();
    let mut silent = connections.next().await.unwrap();
    silent.read_u8().await.unwrap_err();

    assert_eq!(connection.read_u8().await.unwrap(), b'a');
    assert!(connection.read_u8().now_or_never().is_none());
    let end = connection.read_u8().await.unwrap_err();
    assert_eq!(end.kind(), io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn a_client_that_still_writes_at_the_shutdown_gets_the_last_answer() {
    let (mut connections, address) = connections(LONG, &Stop::default()).await;
    connections.linger_max = LONG;
    let mut client = TcpStream::connect(address).await.unwrap();
    let mut connection = connections.next().await.unwrap();
    let closing = async move {
        connection.write_all(b"refused").await.unwrap();
        connection.shutdown().await.unwrap();
    };
    let writing = async move {
        // More than the buffers of both sockets hold.
        for _ in 0..1_000 {
            client.write_all(&[0; 1 << 16]).await.unwrap();
        }
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        answer
    };

    let both = tokio::time::timeout(LONG / 2, async { tokio::join!(closing, writing) });

    assert_eq!(both.await.unwrap().1, "refused");
}

#[tokio::test]
async fn a_shutdown_ends_although_the_client_neither_stops_writing_nor_closes() {
    let (mut connections, address) = connections(LONG, &Stop::default()).await;
    connections.linger_max = Duration::from_millis(20);
    for is_writing in [false, true] {
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut connection = connections.next().await.unwrap();
        let staying = tokio::spawn(async move {
            while is_writing && client.write_all(&[0; 1 << 16]).await.is_ok() {}
            client
        });

        let end = tokio::time::timeout(LONG, connection.shutdown()).await;

        end.unwrap().unwrap();
        drop(connection);
        staying.await.unwrap();
    }
}
