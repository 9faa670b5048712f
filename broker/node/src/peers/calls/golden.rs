//! The encoding of questions and answers. Nodes of two versions understand each other as long as
//! these bytes do not change. `MILLRACE_WRITE_GOLDEN=1 cargo test -p millrace-node calls` writes
//! the file if it is missing.

use std::path::PathBuf;

use millrace_engine::catalogue::{CatalogueCommand, Roster};
use millrace_engine::command::{BatchHeader, Command};
use millrace_engine::outcome::{Outcome, QueueStats, Room};
use millrace_types::{ErrorCode, LogId, LogIndex, Offset, Refusal, ReplicaId, ShardId, Term, Wall};

use super::usage::{ClientUsage, NodeUsage};
use super::*;
use crate::broker::facts::PartitionFacts;
use crate::broker::log_facts::{LogFacts, LogFactsOf};
use crate::catalogue::placement::standing::{MemberStanding, ShardStanding};

const SHARD: ShardId = ShardId::new(3);
const LOG: LogId = LogId::new(7);

/// One question of every kind that version 0.1.0 knows, in the order of the enum.
fn questions() -> Vec<Question> {
    vec![
        Question::Propose {
            shard: SHARD,
            command: Command::AcceptDead {
                queue: LOG,
                source: LogId::new(8),
                number: 5,
                batch: BatchHeader {
                    count: 2,
                    bytes: 4,
                    ..BatchHeader::default()
                },
            },
        },
        Question::Configure {
            shard: SHARD,
            commands: vec![Command::Tick, Command::Configured { revision: 9 }],
        },
        Question::Catalogue(CatalogueCommand::Init { data_shards: 4 }),
        Question::Room {
            shard: SHARD,
            queue: LOG,
        },
        Question::Sends {
            shard: SHARD,
            queue: LOG,
        },
        Question::Read {
            shard: SHARD,
            partition: LOG,
            from: Offset::new(12),
        },
        Question::Extents {
            shard: SHARD,
            partitions: vec![LOG],
        },
        Question::Cursors {
            shard: SHARD,
            partitions: vec![LOG],
        },
        Question::Standing,
        Question::HandOver {
            shard: SHARD,
            to: NodeId::new(8),
        },
        Question::Short {
            free_bytes: 11,
            reserve_bytes: 12,
        },
        Question::ReadIndex { shard: SHARD },
        Question::Roster { known: 8 },
        Question::Revision,
        Question::Figures {
            shard: SHARD,
            logs: vec![LOG],
        },
    ]
}

/// The kinds of questions that came later.
fn later_questions() -> Vec<Question> {
    vec![Question::ReadTimed {
        shard: SHARD,
        partition: LOG,
        from: Offset::new(12),
    }]
}

fn later_answers() -> Vec<Bytes> {
    vec![encode_answer(&Ok(TimedRecords {
        first: Offset::new(1),
        end: Offset::new(3),
        messages: vec![(Offset::new(2), Wall::from_millis(5), b"m".to_vec())],
    }))]
}

fn answers() -> Vec<Bytes> {
    let room = Room {
        messages: 1,
        bytes: 2,
        awaited: true,
    };
    let refusal = Refusal::new(ErrorCode::NotLeader, "no").with("leader", "9");
    vec![
        encode_answer(&Ok(Outcome::Numbered(7))),
        encode_answer::<Outcome>(&Err(refusal.unknown())),
        encode_answer(&Ok(())),
        encode_answer(&Ok(Some(room))),
        encode_answer(&Ok(Sends {
            revision: 4,
            to: Some(LOG),
        })),
        encode_answer(&Ok(Records {
            first: Offset::new(1),
            end: Offset::new(3),
            messages: vec![(Offset::new(2), b"m".to_vec())],
        })),
        encode_answer(&Ok(vec![Some(Offset::new(1)..Offset::new(3)), None])),
        encode_answer(&Ok(Cursors {
            revision: 4,
            lowest: vec![None, Some(Offset::new(2))],
        })),
        encode_answer(&Ok(vec![standing()])),
        encode_answer(&Ok(Some(Roster::default()))),
        encode_answer(&Ok(figures())),
    ]
}

fn figures() -> LogFactsOf {
    let queue = QueueStats {
        ready: 1,
        in_flight: 2,
        delayed: 3,
        dying: 4,
        bytes: 5,
        oldest: Some(Wall::from_millis(6)),
        consumers: 7,
        ..QueueStats::default()
    };
    let partition = PartitionFacts {
        partition: 1,
        shard: SHARD,
        offsets: Offset::new(2)..Offset::new(3),
        bytes: 4,
        oldest: None,
        skipped: 0,
        compacted: 0,
        unstable: 0,
        milestones: Default::default(),
    };
    let (queue, partition) = (LogFacts::Queue(queue), LogFacts::Partition(partition));
    vec![(LOG, queue), (LogId::new(8), partition)]
}

fn standing() -> ShardStanding {
    ShardStanding {
        shard: SHARD,
        leader: Some(NodeId::new(8)),
        term: Term::new(2),
        last: LogIndex::new(30),
        applied: LogIndex::new(29),
        changing: true,
        members: vec![MemberStanding {
            replica: ReplicaId::new(5),
            node: NodeId::new(8),
            votes: true,
            lag: 1,
            active: true,
        }],
    }
}

#[test]
fn questions_and_answers_of_calls_stay_what_they_are() {
    compare("golden.v1", &questions(), answers());
    compare("golden.level-3", &later_questions(), later_answers());
}

fn compare(name: &str, questions: &[Question], answers: Vec<Bytes>) {
    let questions = questions.iter().map(|question| encode(question, b"body"));
    let mut all = Vec::new();
    for bytes in questions.chain(answers) {
        all.extend_from_slice(&u32::try_from(bytes.len()).unwrap().to_le_bytes());
        all.extend_from_slice(&bytes);
    }
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/peers/calls");
    let path = directory.join(name);
    if !path.exists() && std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &all).unwrap();
    }
    let golden = std::fs::read(&path).unwrap();
    assert!(golden == all, "calls between nodes are encoded otherwise");
}

/// The bytes of this question are here instead of in a golden file, because it has only one number.
#[test]
fn a_question_for_a_revision_stays_what_it_is() {
    let question = Question::Await { revision: 9 };
    assert_eq!(encode(&question, &[]), [VERSION, 16, 9][..]);
}

#[test]
fn a_report_of_what_namespaces_use_stays_what_it_is() {
    assert_eq!(encode(&Question::Usage, &[]), [VERSION, 17][..]);
    let usage = NodeUsage {
        kept: vec![(SHARD, vec![("a".to_owned(), 300)])],
        clients: vec![ClientUsage {
            namespace: "b".to_owned(),
            messages_per_second: 5,
            connections: 2,
        }],
    };
    let known = [VERSION, 0, 1, 3, 1, 1, b'a', 0xac, 2, 1, 1, b'b', 5, 2];
    assert_eq!(encode_answer(&Ok(usage)), known[..]);
}

#[test]
fn a_question_comes_back_with_the_records_behind_it() {
    let await_revision = Question::Await { revision: 300 };
    let later = later_questions().into_iter().chain([await_revision]);
    for question in questions().into_iter().chain(later) {
        let (decoded, body) = decode(&encode(&question, b"records")).unwrap();
        assert_eq!((decoded, &*body), (question, &b"records"[..]));
    }
}

#[test]
fn what_is_not_understood_is_no_question_and_no_answer() {
    for bytes in [
        &b""[..],
        b"\x02\x00",
        b"\x01",
        b"\x01\xff\xff\xff",
        b"\x01\x7f",
    ] {
        assert_eq!(decode(&Bytes::from_static(bytes)), None);
        assert_eq!(decode_answer::<Outcome>(bytes), None);
    }
}

#[test]
fn the_calls_of_a_cut_stay_what_they_are() {
    use millrace_storage::{CutRead, FrameChunk, LogRange};

    use super::cutting::{CutCall, KeptFacts, KeptPart, LogEnd, SentRead, StateFacts};
    let (shard, log, term, index) = (SHARD, LOG, Term::new(2), LogIndex::new(30));
    let (first, end, last) = (
        Offset::new(4),
        Offset::new(6),
        LogEnd { shard, term, index },
    );
    let fetch = |part| CutCall::Fetch {
        shard,
        part,
        from: 9,
    };
    let offsets = first..end;
    let calls = [
        CutCall::Keep(vec![(shard, term)]),
        CutCall::Pause(vec![(shard, term)]),
        CutCall::Append(vec![last]),
        CutCall::Resume(vec![shard]),
        CutCall::Await(shard),
        fetch(KeptPart::State),
        fetch(KeptPart::Outline),
        CutCall::Read {
            shard,
            ranges: vec![LogRange { log, offsets }],
            bytes_max: 300,
        },
        CutCall::Renew(vec![shard]),
        CutCall::LetGo(vec![shard]),
    ];
    let facts = |state| {
        encode_answer(&Ok(Some(KeptFacts {
            state,
            state_bytes: 1,
            outline_bytes: 2,
        })))
    };
    let chunks = vec![FrameChunk {
        log,
        first,
        end,
        messages: 2,
        bytes: Bytes::from("frames"),
    }];
    let read = CutRead {
        chunks,
        finished: 1,
        resume: Some(end),
    };
    let answers = vec![
        encode_answer(&Ok(vec![last])),
        encode_answer(&Ok(std::time::Duration::from_millis(1_003))),
        facts(StateFacts::Data { cuts: vec![8, 9] }),
        facts(StateFacts::Catalogue {
            data_shards: 5,
            feature_level: 4,
        }),
        encode_answer(&Ok(SentRead::from(read))),
    ];
    let questions = calls.map(|call| Question::Cut { cut: 77, call });
    compare("golden.cuts", &questions, answers);
}

#[test]
fn the_calls_about_transactions_stay_what_they_are() {
    use millrace_engine::transaction::{
        ProducerEpoch, Ticket, TransactionChange, TransactionOutcome,
    };

    use super::transacting::{TransactionCall, TransactionReply, TransactionSearch};
    let key = millrace_types::DedupKey::new([7; 16]);
    let ticket = Ticket {
        coordinator: SHARD,
        key,
        serial: 9,
    };
    let calls = [
        TransactionCall::Change(key, TransactionChange::Abort(ticket)),
        TransactionCall::Describe(key),
        TransactionCall::List(TransactionSearch {
            namespace: Some("shop".into()),
            is_unfinished: true,
            after: Some(key),
        }),
        TransactionCall::Unknown(SHARD, vec![ticket]),
        TransactionCall::OpenIn(LOG),
    ];
    let replies = [
        TransactionReply::Changed(TransactionOutcome {
            ticket,
            producer: ProducerEpoch { id: 4, epoch: 5 },
            is_finishing: true,
            must_repeat: false,
        }),
        TransactionReply::Found(Vec::new()),
        TransactionReply::Unknown(vec![ticket]),
        TransactionReply::Open(vec![(ticket, Offset::new(6))]),
    ];
    let questions = calls.map(|call| Question::Transaction(SHARD, Box::new(call)));
    let answers = replies.map(|reply| encode_answer(&Ok(reply)));
    compare("golden.transactions", &questions, answers.into());
}
