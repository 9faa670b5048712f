//! The clusters of a link are upgraded one at a time, so its frames do not change. The engine's
//! golden files `link` and `mirror` have an object's description and the runs of an append.

use std::path::Path;

use millrace_engine::group::GroupCursor;
use millrace_engine::mirror::{
    BindingCursor, DelaySource, Demoted, FailedMessage, FormerSource, LinkRole, MirrorFacts,
    MirrorSource, Promotion, SourceMark,
};
use millrace_types::Wall;

use super::*;

const SHARD: ShardId = ShardId::new(2);
const LOG: LogId = LogId::new(3);
const TIME: Wall = Wall::from_millis(1_700_000_000_000);

fn topic() -> Address {
    "topic/shop/orders".parse().unwrap()
}

fn group() -> GroupName {
    GroupName::new("shop", "readers").unwrap()
}

const fn at(offset: u64) -> Offset {
    Offset::new(offset)
}

fn named() -> NamedLogs {
    let position = LogPosition {
        log: LOG,
        from: at(4),
        life: Some(5),
        first: at(1),
    };
    NamedLogs {
        shard: SHARD,
        logs: vec![(topic(), position)],
    }
}

fn mark() -> SourceMark {
    let former = FormerSource {
        cluster: "west".into(),
        log: LogId::new(6),
        life: 7,
        end: at(8),
        promotion: Promotion::Forced,
    };
    SourceMark {
        log: LOG,
        life: 5,
        first: at(1),
        tombstones: at(2),
        former: Some(former),
    }
}

/// The frame in hexadecimal digits, after checking that it can be read again.
fn line<T: Serialize + DeserializeOwned>(name: &str, value: &T) -> String {
    let frame = encode(value);
    assert_eq!(encode(&decode::<T>(&frame).unwrap()), frame, "{name}");
    format!("{name} {frame:x}\n")
}

fn request<T: Serialize + DeserializeOwned>(name: &str, call: T) -> String {
    let request = SourceRequest {
        source: "east".into(),
        receiver: "west".into(),
        patterns: vec!["shop/*".into()],
        call,
    };
    line(name, &request)
}

fn requests() -> String {
    let calls = [
        SourceCall::Revision,
        SourceCall::Describe(Some(topic())),
        SourceCall::Facts(named()),
        SourceCall::Progress(named()),
        SourceCall::Groups(SHARD, Some(group())),
        SourceCall::Flush(FlushFor::Promotion, [topic()].into()),
        SourceCall::Demote(vec![topic()], Some(Demotion::Sealed)),
        SourceCall::Reinstate,
        SourceCall::Delayed(SHARD, topic(), at(4)),
        SourceCall::MayBrowse(vec![topic()]),
    ];
    calls.map(|it| request("call", it)).concat() + &request("pull", named())
}

fn facts() -> MirrorFacts {
    let source = Some(MirrorSource {
        link: "dr".into(),
        cluster: "west".into(),
        epoch: 9,
        logs: vec![LOG],
        since: TIME,
        promoted: Some(Promotion::Planned),
    });
    let (to, stage) = ("north".into(), Demotion::Stopped);
    let demoted = Some(Demoted { to, stage });
    MirrorFacts {
        mark: mark(),
        role: LinkRole { source, demoted },
        is_queue: true,
        end: at(20),
        stable_end: at(19),
        messages: 18,
        is_unused: false,
        followed: Some(17),
        tombstones_seen: at(16),
        lost: 15,
        leased: 14,
        is_drained: true,
    }
}

fn progress() -> String {
    let page = ProgressPage {
        source: mark(),
        offsets: at(0)..at(20),
        alive: vec![at(3)..at(4), at(13)..at(15)],
        failed: vec![FailedMessage {
            offset: at(13),
            attempts: 2,
            until: Some(TIME),
            parked: Some("no".into()),
        }],
        paused: Default::default(),
        bindings: vec![BindingCursor {
            partition: LOG,
            period: 1,
            cursor: Some(at(11)),
            start: Some(TIME),
        }],
    };
    let cursor = GroupCursor {
        log: LOG,
        revision: 10,
        offset: at(12),
        text: "note".into(),
        committed: TIME,
    };
    let groups = GroupPage {
        groups: vec![(group(), [(topic(), [(1, cursor)].into())].into())],
        hidden: 2,
        is_pending: true,
        next: Some((SHARD, Some(group()))),
    };
    let has_more = true;
    line("queues", &vec![QueuePage { page, has_more }]) + &line("groups", &groups)
}

fn delays() -> String {
    let source = DelaySource {
        cluster: String::new(),
        shard: SHARD,
        life: 5,
    };
    let delays = vec![DelayFacts {
        exchange: topic(),
        source,
        first: Some((TIME, at(6))),
        last: Some(at(7)),
        end: at(9),
    }];
    let page = DelayPage {
        life: 5,
        to: at(9),
        messages: vec![((TIME, at(6)), "record".into())],
    };
    let revision = 10;
    line("flushed", &FlushReply { revision, delays }) + &line("delayed", &page)
}

fn logs() -> String {
    let objects = ObjectPage {
        cluster: "east".into(),
        revision: 10,
        objects: Vec::new(),
        has_more: true,
    };
    let append = MirrorAppend {
        source: mark(),
        from: at(4),
        to: at(9),
        skips: vec![at(4)..at(5), at(7)..at(8)],
        ..MirrorAppend::default()
    };
    let chunk = LogChunk {
        append,
        body: "records".into(),
        size: LogSize {
            end: at(20),
            messages: 18,
        },
    };
    line("objects", &objects) + &line("facts", &vec![facts()]) + &line("chunks", &vec![chunk])
}

#[test]
fn frames_of_version_1_stay_what_they_are() {
    let now = [requests(), logs(), progress(), delays()].concat();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/services/mirrors/wire/golden.v1");
    if !path.exists() && std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &now).unwrap();
    }
    assert_eq!(now, std::fs::read_to_string(&path).unwrap_or_default());
}
