//! Two replicas take the same changes, but write checkpoints and restart at different times. Every
//! backup, from either of them and with the chunks of the one before, restores the model's moment.

use super::*;

const LOGS: u64 = 4;
/// Distance of the first offset after a new beginning.
const JUMP: u64 = 1 << 50;

#[derive(Clone, Debug)]
enum Step {
    Append {
        log: u64,
        count: u64,
        bytes: usize,
    },
    AppendPacked {
        log: u64,
        count: u64,
    },
    Jump {
        log: u64,
    },
    /// Removes one of `every` live messages, for `count` times from the one at `from` percent on.
    Remove {
        log: u64,
        from: usize,
        every: usize,
        count: usize,
    },
    Trim {
        log: u64,
        percent: usize,
    },
    Delete {
        log: u64,
    },
    BeginCheckpoint {
        replica: usize,
    },
    AdvanceCheckpoint {
        replica: usize,
        steps: usize,
    },
    Restart {
        replica: usize,
    },
    Freeze {
        replica: usize,
    },
    AdvanceCut,
    FinishCut {
        bytes_max: u64,
        chance: u64,
    },
    /// Replaces a replica by what a backup of the other one restores.
    Restore {
        replica: usize,
        chance: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let (log, replica) = (|| 0..LOGS, || 0..2_usize);
    let bytes = prop_oneof![8 => 0..40_usize, 1 => 2000..9000_usize];
    prop_oneof![
        10 => (log(), 1..24_u64, bytes)
            .prop_map(|(log, count, bytes)| Step::Append { log, count, bytes }),
        3 => (log(), 1..24_u64).prop_map(|(log, count)| Step::AppendPacked { log, count }),
        1 => log().prop_map(|log| Step::Jump { log }),
        8 => (log(), 0..100_usize, 1..4_usize, 1..20_usize)
            .prop_map(|(log, from, every, count)| Step::Remove { log, from, every, count }),
        2 => (log(), 0..=100_usize).prop_map(|(log, percent)| Step::Trim { log, percent }),
        1 => log().prop_map(|log| Step::Delete { log }),
        4 => replica().prop_map(|replica| Step::BeginCheckpoint { replica }),
        6 => (replica(), 1..20_usize)
            .prop_map(|(replica, steps)| Step::AdvanceCheckpoint { replica, steps }),
        1 => replica().prop_map(|replica| Step::Restart { replica }),
        3 => replica().prop_map(|replica| Step::Freeze { replica }),
        1 => Just(Step::AdvanceCut),
        2 => (0..200_000_u64, any::<u64>())
            .prop_map(|(bytes_max, chance)| Step::FinishCut { bytes_max, chance }),
        1 => (replica(), any::<u64>())
            .prop_map(|(replica, chance)| Step::Restore { replica, chance }),
    ]
}

/// A message as a reader finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Found {
    stored_at: Wall,
    /// The message, or all of its packed batch.
    bytes: Bytes,
    packed: Option<Range<Offset>>,
}

/// The live messages by log and offset.
type Model = BTreeMap<(LogId, u64), Found>;

struct World {
    model: Model,
    /// Id and end of each log. Those with odd ids are compacted.
    logs: Vec<(LogId, u64)>,
    now: u64,
    replicas: Vec<Replica>,
    /// The cuts that are not exported yet, each with its replica and its moment.
    cuts: VecDeque<(usize, FrozenCut, Model)>,
    /// The chunks of the last backup.
    chunks: Vec<FrameChunk>,
}

fn is_compacted(log: LogId) -> bool {
    log.get() % 2 == 1
}

fn content(store: &Store, logs: impl IntoIterator<Item = LogId>) -> Model {
    let mut model = Model::new();
    for log in logs {
        let stretch = store.read_stretch(log, Offset::new(0), EVERYTHING).unwrap();
        let mut add = |offset: u64, stored_at, bytes, packed| {
            let found = Found {
                stored_at,
                bytes,
                packed,
            };
            assert_eq!(model.insert((log, offset), found), None);
        };
        for record in stretch.records {
            add(record.offset.get(), record.stored_at, record.message, None);
        }
        for batch in stretch.packed {
            for offset in batch
                .live
                .iter()
                .flat_map(|it| it.start.get()..it.end.get())
            {
                add(
                    offset,
                    batch.stored_at,
                    batch.bytes.clone(),
                    Some(batch.offsets.clone()),
                );
            }
        }
    }
    model
}

impl World {
    fn new() -> Self {
        Self {
            model: Model::new(),
            logs: (0..LOGS).map(|log| (LogId::new(log), 0)).collect(),
            now: 0,
            replicas: vec![Replica::new(), Replica::new()],
            cuts: VecDeque::new(),
            chunks: Vec::new(),
        }
    }

    fn log(&mut self, number: u64) -> &mut (LogId, u64) {
        &mut self.logs[usize::try_from(number).unwrap()]
    }

    fn live(&self, log: LogId) -> Vec<u64> {
        let live = self.model.range((log, 0)..(log, u64::MAX));
        live.map(|((_, offset), _)| *offset).collect()
    }

    fn each(&self, change: impl Fn(&Store)) {
        self.replicas.iter().for_each(|it| change(&it.store));
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Append { log, count, bytes } => self.append(log, count, Some(bytes)),
            Step::AppendPacked { log, count } => self.append(log, count, None),
            Step::Jump { log } => self.log(log).1 += JUMP,
            Step::Remove {
                log,
                from,
                every,
                count,
            } => {
                let log = self.log(log).0;
                let live = self.live(log);
                for &offset in live[live.len() * from / 100..]
                    .iter()
                    .step_by(every)
                    .take(count)
                {
                    self.model.remove(&(log, offset));
                    self.each(|store| match is_compacted(log) {
                        true => store.thin(log, &[typed(offset..offset + 1)]),
                        false => discard(store, log, offset..offset + 1),
                    });
                }
            }
            Step::Trim { log, percent } => {
                let (log, end) = *self.log(log);
                let live = self.live(log);
                let first = live.get(live.len() * percent / 100).map_or(end, |it| *it);
                self.model.retain(|at, _| at.0 != log || at.1 >= first);
                self.each(|store| discard(store, log, 0..first));
            }
            Step::Delete { log: number } => {
                let log = self.log(number).0;
                *self.log(number) = (LogId::new(log.get() + LOGS), 0);
                self.model.retain(|at, _| at.0 != log);
                self.each(|store| store.discard_all(log));
            }
            Step::BeginCheckpoint { replica } => {
                let replica = &mut self.replicas[replica];
                replica.index += 1;
                let done = Box::new(|result: Result<_, _>| assert!(result.is_ok()));
                let (covered, state) = (covered(replica.index), Box::new(Bytes::new));
                replica
                    .steps
                    .1
                    .checkpoint(&replica.store, covered, state, done);
            }
            Step::AdvanceCheckpoint { replica, steps } => {
                let mut routine = self.replicas[replica].steps.0.borrow_mut();
                (0..steps).for_each(|_| _ = routine.step(Instant::now()));
            }
            Step::Restart { replica } => {
                self.replicas[replica].checkpoint();
                let disk = self.replicas[replica].disk.duplicate();
                self.replace(replica, Replica::on(disk));
            }
            Step::Freeze { replica } => self.freeze(replica),
            Step::AdvanceCut => self.cuts.iter_mut().for_each(|it| _ = it.1.step().unwrap()),
            Step::FinishCut { bytes_max, chance } => drop(self.finish_cut(bytes_max, chance)),
            Step::Restore { replica, chance } => {
                self.cuts.clear();
                self.freeze(1 - replica);
                let restored = self.finish_cut(u64::MAX, chance).unwrap();
                self.replace(replica, restored);
            }
        }
    }

    /// Appends messages of this size, or a packed batch.
    fn append(&mut self, number: u64, count: u64, bytes: Option<usize>) {
        let (log, first) = *self.log(number);
        self.log(number).1 += count;
        self.now += 1;
        let (stored_at, offsets) = (Wall::from_millis(self.now / 2), first..first + count);
        let mut batch = Vec::new();
        for offset in offsets.clone() {
            let body = format!("{log} {offset} {}", "x".repeat(bytes.unwrap_or(0)));
            push_record(&mut batch, body.as_bytes());
        }
        let batch = Bytes::from(batch);
        let packed = bytes.is_none().then(|| typed(offsets.clone()));
        for (offset, record) in offsets.zip(crate::records::split(batch.clone())) {
            let bytes = packed.as_ref().map_or(record.unwrap(), |_| batch.clone());
            let packed = packed.clone();
            self.model.insert(
                (log, offset),
                Found {
                    stored_at,
                    bytes,
                    packed,
                },
            );
        }
        let (first, count) = (Offset::new(first), u32::try_from(count).unwrap());
        self.each(|store| match packed {
            Some(_) => store.append_packed(log, first, stored_at, count, batch.clone()),
            None => store.append(log, first, stored_at, count, batch.clone()),
        });
    }

    fn freeze(&mut self, replica: usize) {
        let frozen = self.replicas[replica].freeze();
        self.cuts.push_back((replica, frozen, self.model.clone()));
    }

    fn replace(&mut self, place: usize, replica: Replica) {
        self.cuts.retain(|(of, ..)| *of != place);
        for (log, _) in self.logs.iter().filter(|(log, _)| is_compacted(*log)) {
            replica.store.resume_thinning(*log);
        }
        self.replicas[place] = replica;
    }

    /// Makes a backup of the oldest cut, and returns the shard that it restores. The bits of
    /// `chance` choose old chunks that are sent again, and the order in which chunks are added.
    fn finish_cut(&mut self, bytes_max: u64, chance: u64) -> Option<Replica> {
        let (_, frozen, model) = self.cuts.pop_front()?;
        let export = frozen.export().unwrap();
        let outline = postcard::to_vec(export.outline()).unwrap();
        let outline: ShardOutline = postcard::from_bytes(&outline).unwrap();
        let listed = outline.logs.iter().flat_map(|log| {
            let live = log
                .live
                .ranges()
                .flat_map(|it| it.start.get()..it.end.get());
            live.map(|offset| (log.log, offset))
        });
        assert!(listed.eq(model.keys().copied()), "{outline:?}");
        let mut bits = (0..64).cycle().map(|bit| chance.rotate_right(bit));
        let (kept, superfluous): (Vec<_>, Vec<_>) = std::mem::take(&mut self.chunks)
            .into_iter()
            .partition(|_| bits.next().unwrap() % 4 > 0);
        let sent = increment(&export, &kept, bytes_max);
        for chunk in &sent {
            let live = &outline.log(chunk.log).unwrap().live;
            assert_eq!(live.count(chunk.first..chunk.end), chunk.messages);
        }
        self.chunks = [kept, sent].concat();
        let mut chunks = self.chunks.clone();
        chunks.extend(superfluous.into_iter().step_by(2));
        match chance % 2 {
            0 => chunks.sort_by_key(|chunk| (chunk.log, chunk.first)),
            _ => chunks.sort_by_cached_key(|_| bits.next()),
        }
        let restored = Replica::restored(&outline, &chunks);
        let ever = self.logs.iter().map(|(log, _)| log.get()).max().unwrap();
        let logs = || (0..=ever).map(LogId::new);
        assert_eq!(content(&restored.store, logs()), model);
        restored.scrub();
        if !model.is_empty() {
            assert_eq!(content(&restored.sent().store, logs()), model);
        }
        Some(restored)
    }

    /// Checks that the replicas have the model's messages, and that cuts have left nothing behind.
    fn finish(mut self) {
        while self.finish_cut(u64::MAX, 2).is_some() {}
        for replica in &mut self.replicas {
            let logs = self.logs.iter().map(|(log, _)| *log);
            assert_eq!(content(&replica.store, logs.clone()), self.model);
            logs.for_each(|log| discard(&replica.store, log, 0..u64::MAX));
            replica.checkpoint();
            assert_eq!(replica.segments(), [""; 0]);
            let store = &replica.store;
            assert_eq!((store.pinned_bytes(), store.disk_bytes()), (0, 0));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn every_backup_restores_exactly_its_moment(steps in prop::collection::vec(step(), 40..120)) {
        let mut world = World::new();
        steps.iter().for_each(|step| world.apply(step));
        world.finish();
    }
}
