//! The backups in `golden/format-1`, which never change: if a test here fails, mend the code.
//!
//! A broker with two data shards made them with `millrace backup create`, after the command line
//! and clients of Kafka and MQTT had stored what `expected` lists. The second is an increment.

use std::time::{Instant, SystemTime};
use std::{fs, io};

use futures::future::BoxFuture;
use millrace_engine::group::GroupName;
use millrace_node::{Alone, Broker, ClientEvent, ConnectClient, Join, NodeOptions, Peek};
use millrace_node::{Position, Read, SessionStart, SystemHost, Want};
use millrace_proto::v1::Message;
use millrace_storage::{JournalOptions, Routine};
use millrace_types::{Address, SubjectFilter};
use prost::Message as _;

use super::*;
use crate::{RestoreOptions, RestoreProgress, restore_into};

const FULL: &str = "golden/20261227T121431.154Z";
const INCREMENT: &str = "golden/20261227T121438.251Z";
const EXCHANGE: &str = "topic/default/amq.topic";

/// What each backup has, with the first two bytes of each payload.
fn expected(name: &str) -> [(&'static str, &'static str); 10] {
    let either = |full, increment| if name == FULL { full } else { increment };
    [
        // `w2` and `w4` are delayed.
        ("work", either("w0 w1 w2 w3 w4", "w1 w3 w4 w5")),
        ("from-yaml", "y0"),
        ("mails/dead", "m0"),
        // Bound to `events`.
        ("audit", "e0 e1"),
        // The dead-letter queue of `payments`. `p1` waits for room in the outbox.
        ("full", "p0"),
        // `k2` to `k4` are one packed batch, which is trimmed in the middle.
        ("events", either("0:e0 1:e1 2:k2 3:k3 4:k4", "3:k3 4:k4")),
        // Compacted. The tombstone of `b` came and went between the backups.
        (
            "prices",
            either("0:a1 2:b1 3:x2 4:c1", "3:x2 4:c1 5:a2 7:d1"),
        ),
        ("retained", either("r0", "r1")),
        ("inbox", either("i0", "i0 i1")),
        ("cursor", "3"),
    ]
}

#[tokio::test]
async fn a_full_backup_of_format_1_is_restored() {
    restores(FULL).await;
}

#[tokio::test]
async fn an_increment_of_format_1_is_restored() {
    restores(INCREMENT).await;
}

async fn restores(name: &str) {
    let (memory, root) = (MemoryBucket::new(), Path::new(env!("CARGO_MANIFEST_DIR")));
    load(&memory, &root.join("golden/format-1"), "");
    let host: Arc<dyn Host> = Arc::new(HostThen {
        system: SystemHost::current(),
        began: (Instant::now(), name.parse::<BackupName>().unwrap().time()),
    });
    let backup = choose(&host, &memory.shared(), name).await.unwrap();
    let verified = verify(&backup, &Progress::default()).await.unwrap();
    assert_eq!(verified.messages, if name == FULL { 22 } else { 19 });

    let broker = start(host, &backup).await;
    let checked = tokio::time::timeout(Duration::from_secs(30), async {
        for (what, messages) in expected(name) {
            assert_eq!(
                found(&broker, what, messages).await.join(" "),
                messages,
                "{what}"
            );
        }
        let full = address("queue/default/full");
        broker
            .manage(&full, millrace_node::Change::Purge)
            .await
            .unwrap();
        while peek(&broker, "full").await != ["p1"] {
            tokio::time::sleep(Duration::from_millis(2)).await; // polls
        }
    });
    checked.await.unwrap();
    broker.drain().await;
}

async fn start(host: Arc<dyn Host>, backup: &Backup) -> Broker {
    let (disk, path) = (Arc::new(MemoryDisk::new()), Path::new("/new"));
    let dir = DataDir::open(disk.clone(), path, Arc::new(|| Ok(9))).unwrap();
    let (options, progress) = (RestoreOptions::alone("golden"), RestoreProgress::default());
    let restored = restore_into(&host, &dir, backup, &options, &progress);
    restored.await.unwrap();
    drop(dir);
    let options = NodeOptions {
        shards: 2,
        workers: 1,
        disk_reserve_bytes: 0,
        journal: JournalOptions {
            file_bytes: 256 << 10,
            ..JournalOptions::default()
        },
        ..NodeOptions::new(path)
    };
    Broker::start_on(disk, host, Arc::new(Alone), options).unwrap()
}

async fn found(broker: &Broker, what: &str, expected: &str) -> Vec<String> {
    match what {
        "events" | "prices" => read(broker, what).await,
        "retained" => {
            let all = SubjectFilter::parse_pattern("#").unwrap();
            let mut values = broker.last_values(&address(EXCHANGE), all);
            let page = values.next_page().await.unwrap().unwrap();
            page.iter().map(|value| text(&value.record)).collect()
        }
        "inbox" => inbox(broker, expected.split(' ').count()).await,
        "cursor" => {
            let name = GroupName::new("default", "readers").unwrap();
            let group = broker.group(&name).await.unwrap().group;
            let cursors = group.cursors().values().flat_map(|topic| topic.values());
            cursors.map(|cursor| cursor.offset.to_string()).collect()
        }
        queue => peek(broker, queue).await,
    }
}

async fn peek(broker: &Broker, queue: &str) -> Vec<String> {
    let peek = Peek {
        address: address(&format!("queue/default/{queue}")),
        from: Offset::new(0),
        messages_max: 100,
        bytes_max: 1 << 20,
    };
    let messages = broker.peek(peek).await.unwrap().messages;
    messages.iter().map(|it| text(&it.message)).collect()
}

async fn read(broker: &Broker, topic: &str) -> Vec<String> {
    let (mut from, mut found) = (Position::Earliest, Vec::new());
    loop {
        let read = Read {
            address: address(&format!("topic/default/{topic}")),
            partition: 0,
            from,
            messages_max: 100,
            bytes_max: 1 << 20,
        };
        let answer = broker.read(read).await.unwrap();
        let records = answer.records.iter();
        found.extend(records.map(|it| format!("{}:{}", it.offset, text(&it.message))));
        if answer.next >= answer.available.end {
            return found;
        }
        from = Position::Offset(answer.next);
    }
}

async fn inbox(broker: &Broker, count: usize) -> Vec<String> {
    let connect = ConnectClient {
        exchange: address(EXCHANGE),
        client_id: "device".into(),
        start: SessionStart::Resume,
        expiry: HOUR,
        will: None,
        receive_max: 10,
        limits: millrace_types::SessionLimits::FIXED,
    };
    let mut session = broker.connect_client("", connect).await.unwrap();
    let mut found = Vec::new();
    for _ in 0..count {
        let ClientEvent::Stored(stored) = session.next_event(Want::Messages).await else {
            panic!("the inbox has only {found:?}");
        };
        found.push(text(&stored.delivery.message.record));
    }
    found
}

fn text(encoded: &[u8]) -> String {
    String::from_utf8_lossy(&Message::decode(encoded).unwrap().payload[..2]).into()
}

fn address(text: &str) -> Address {
    text.parse().unwrap()
}

fn load(bucket: &MemoryBucket, directory: &Path, prefix: &str) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let key = format!("{prefix}{}", path.file_name().unwrap().display());
        if path.is_dir() {
            load(bucket, &path, &format!("{key}/"));
        } else {
            bucket.insert(&key, fs::read(path).unwrap());
        }
    }
}

/// The system, with a clock that begins at the backup's moment, so that nothing has expired.
struct HostThen {
    system: SystemHost,
    began: (Instant, millrace_types::Wall),
}

impl Host for HostThen {
    fn now(&self) -> Instant {
        self.system.now()
    }

    fn wall(&self) -> SystemTime {
        let (instant, wall) = self.began;
        SystemTime::UNIX_EPOCH + Duration::from_millis(wall.as_millis()) + instant.elapsed()
    }

    fn random(&self) -> io::Result<u64> {
        self.system.random()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.system.spawn(task);
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.system.sleep(duration)
    }

    fn blocking(&self, job: Box<dyn FnOnce() + Send>) {
        self.system.blocking(job);
    }

    fn routine(&self, name: &str, routine: Box<dyn Routine>) -> io::Result<Box<dyn Join>> {
        self.system.routine(name, routine)
    }
}
