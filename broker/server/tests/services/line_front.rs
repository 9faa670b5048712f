//! A front for another protocol, which is mounted like any other. Each line over TCP is a command.
//!
//! `PUB queue/a/b TEXT` publishes and answers `OK`; a repeated text counts as a retry of the same
//! message. `TAKE queue/a/b` sends `MSG TEXT` for each message from then on, and accepts it. `READ
//! topic/a/b` sends `MSG TEXT` for every message in partition 0, and then `END`. `LOGIN NAME
//! PASSWORD` answers `OK USER`; later commands have the rights of that user.
//! `TOKEN T CLIENT` does the same with a token.
//! `BLOB N` is followed by N bytes, and answers their number.

use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_cluster::argument::address;
use millrace_cluster::{
    Acknowledge, Caller, Cluster, ConsumerEvent, Credit, Entries, LeaderChange, Login,
    OpenConsumer, Partitioning, Position, Publish, Read, Settle, SettleTag, Window,
};
use millrace_front::{
    Addressing, Connection, Front, Link, Listener, ListenerKind, Mount, Purpose, TlsMode,
};
use millrace_proto::v1::Message;
use millrace_types::{Applied, Refusal};
use prost::Message as _;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// The row in the table of listeners.
pub(crate) const LINE: ListenerKind = ListenerKind {
    name: "line",
    protocol: "line",
    clients: "the line protocol",
    port: 7979,
    alpn: &["line/1"],
    scheme: "line",
    tls: TlsMode::RequiredInEnforce,
    addressing: Addressing::AnyNode,
    clients_declare: false,
    since: "0.3.0",
};

pub(crate) const MOUNT: Mount = Mount {
    protocol: "line",
    front: |services| Box::new(LineFront(services.cluster.clone())),
};

const LINE_BYTES_MAX: u64 = 4_096;
/// Upper bound of the messages that a `TAKE` has in flight.
const WINDOW: u32 = 4;

struct LineFront(Cluster);

impl Front for LineFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let cluster = self.0.clone();
        listener.serve_each(move |connection| serve(cluster.clone(), connection))
    }
}

type Socket = BufReader<Connection>;

/// Serves a connection until its client disconnects, or the node drains.
async fn serve(cluster: Cluster, connection: Connection) -> io::Result<()> {
    let link = connection.link().clone();
    let (mut socket, mut caller) = (BufReader::new(connection), link.caller());
    let mut draining = std::pin::pin!(link.draining());
    loop {
        let (mut line, mut limited) = (String::new(), (&mut socket).take(LINE_BYTES_MAX));
        tokio::select! {
            () = &mut draining => return tell(&mut socket, "BYE").await,
            read = limited.read_line(&mut line) => if read? == 0 {
                return Ok(());
            },
        }
        link.greeted();
        link.count_request();
        link.consumed_all();
        let (verb, rest) = line.trim_end().split_once(' ').unwrap_or((&line, ""));
        let done = match verb {
            "LOGIN" => login(&cluster, &link, rest, &mut caller).await,
            "TOKEN" => {
                let (token, name) = rest.split_once(' ').unwrap_or((rest, ""));
                link.name_client(name.as_bytes());
                caller = link.caller().showing(token.to_owned().into());
                cluster.identity(&caller).await.map(|_| "OK".to_owned())
            }
            "BLOB" => {
                let length = rest.parse().map_err(io::Error::other)?;
                let blob = link.read_request(&mut socket, length, Purpose::Publish);
                Ok(blob.await?.0.len().to_string())
            }
            "PUB" => publish(&cluster, &caller, rest).await,
            "TAKE" => take(&cluster, &caller, rest, &mut socket).await,
            "READ" => read_all(&cluster, &caller, rest, &mut socket).await,
            _ => Ok("ERR no such command".to_owned()),
        };
        let answer = done.unwrap_or_else(|refusal| {
            link.count_refusals(refusal.code, 1);
            format!("ERR {refusal}")
        });
        tell(&mut socket, &answer).await?;
    }
}

async fn login(
    cluster: &Cluster,
    link: &Link,
    rest: &str,
    caller: &mut Caller,
) -> Result<String, Refusal> {
    let (name, password) = rest.split_once(' ').unwrap_or((rest, ""));
    let login = Login {
        name,
        password: password.as_bytes(),
        certificate: link.certificate().cloned(),
    };
    let client = cluster.login(link.caller(), login).await?;
    *caller = client.caller;
    let user = client.principal.as_ref().map_or("anyone", |it| it.user());
    Ok(format!("OK {user}"))
}

async fn publish(cluster: &Cluster, caller: &Caller, rest: &str) -> Result<String, Refusal> {
    let (to, text) = rest.split_once(' ').unwrap_or((rest, ""));
    let message = Message {
        payload: Bytes::copy_from_slice(text.as_bytes()),
        dedup_id: text.to_owned(),
        ..Message::default()
    };
    let publish = Publish {
        address: address(to)?,
        entries: Entries::new(vec![message], Vec::new())?,
        partitioning: Partitioning::Unkeyed(0),
        acknowledge: Acknowledge::AsDeclared,
    };
    let results = cluster.publish(caller, publish).await;
    for result in results {
        result?;
    }
    Ok("OK".to_owned())
}

async fn take(
    cluster: &Cluster,
    caller: &Caller,
    from: &str,
    write: &mut Socket,
) -> Result<String, Refusal> {
    let open = OpenConsumer {
        address: address(from)?,
        consumer: "line".to_owned(),
        resume: None,
        in_flight: Window {
            messages: 0,
            bytes: 0,
        },
        credit: credit(WINDOW),
        lease: None,
        policy: millrace_cluster::FailurePolicy::Suspect,
        options: Default::default(),
    };
    let change = LeaderChange::GoesOn;
    let mut consumer = cluster.consume(caller, open, change).await?;
    let mut sequence = 0;
    while let Some(event) = consumer.next(&|bytes| bytes).await {
        match event {
            ConsumerEvent::Deliveries(delivered) => {
                consumer.credit(credit(u32::try_from(delivered.len()).unwrap()));
                for one in delivered {
                    if tell(write, &text(one.message)).await.is_err() {
                        return Ok("END".to_owned());
                    }
                    sequence += 1;
                    let (tag, settle) = (one.tag, Settle::Accept);
                    consumer.settle(
                        sequence,
                        vec![SettleTag {
                            tag,
                            settle,
                            lease: None,
                        }],
                    )?;
                }
            }
            ConsumerEvent::Settled(results) => {
                // A settlement may be sent again to a new leader. If the first attempt was applied,
                // the second one is refused with an unknown outcome, which is no error here.
                let is_known = |refusal: &Refusal| refusal.applied != Applied::Unknown;
                let mut refused = results.refused.into_iter().map(|(_, refusal)| refusal);
                if let Some(refusal) = refused.find(is_known) {
                    return Err(refusal);
                }
            }
            ConsumerEvent::LeasesLost(_) | ConsumerEvent::Drain | ConsumerEvent::CaughtUp => {}
            ConsumerEvent::Closed(refusal) => return Err(refusal),
        }
    }
    Ok("END".to_owned())
}

async fn read_all(
    cluster: &Cluster,
    caller: &Caller,
    from: &str,
    write: &mut Socket,
) -> Result<String, Refusal> {
    let mut read = Read {
        address: address(from)?,
        partition: 0,
        from: Position::Earliest,
        messages_max: 10,
        bytes_max: 1 << 20,
    };
    loop {
        let answer = cluster.read(caller, read.clone()).await?;
        if answer.records.is_empty() {
            return Ok("END".to_owned());
        }
        for record in answer.records {
            // If the client has disconnected, reading its next command ends the connection.
            tell(write, &text(record.message)).await.ok();
        }
        read.from = Position::Offset(answer.next);
    }
}

fn credit(messages: u32) -> Credit {
    Credit {
        messages: messages.into(),
        bytes: 0,
    }
}

fn text(message: Bytes) -> String {
    let payload = Message::decode(message).unwrap().payload;
    format!("MSG {}", String::from_utf8_lossy(&payload))
}

async fn tell(write: &mut Socket, line: &str) -> io::Result<()> {
    write.write_all(format!("{line}\n").as_bytes()).await?;
    write.flush().await
}
