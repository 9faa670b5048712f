//! A property test of the planner: whatever happens to a cluster, it becomes stable if a person
//! does what its conditions say. Only if a shard has no copy left, it ends with `DataLost`. While
//! the API server refuses or changes writes, it comes to rest `Stable` or `Stalled`.
//!
//! `MILLRACE_SEEDS=100..2000` runs other histories.

use std::ops::Range;

use serde_json::json;

use crate::model::{BAD_CLASS, BAD_IMAGE, Rule, Volumes, World};
use crate::repairs::closed_window;

/// SplitMix64, so that a seed means the same history with every version of every library.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u32) -> u32 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        u32::try_from((mixed ^ (mixed >> 31)) % u64::from(end)).unwrap()
    }

    fn index(&mut self, length: usize) -> usize {
        self.below(length.try_into().unwrap()) as usize
    }

    fn replicas(&mut self) -> u32 {
        [1, 2, 3, 3, 3, 4, 5, 5][self.below(8) as usize]
    }
}

/// Seeds from this one on also hibernate, and change the StorageClass.
const WITH_STORAGE: u64 = 1000;
/// Seeds from this one on also have an API server that refuses and changes writes.
const WITH_ADMISSION: u64 = 1_000_000;
/// These seeds have few machines, which brokers may share, and `spec.replaceLostAfter`.
const WITH_MACHINES: Range<u64> = 500_000..WITH_ADMISSION;

/// Adds a rule to the API server, and perhaps something that makes the operator write.
fn add_rule(world: &mut World, random: &mut Random) {
    let mut objects = world.fields();
    let (object, mut fields) = objects.swap_remove(random.index(objects.len()));
    let field = fields.swap_remove(random.index(fields.len()));
    let others = ["delete pod", "delete PVC", "annotate PVC", "off PVC"];
    world.add_rule(match random.below(7) {
        0 | 1 => Rule::Refuse(object.title()),
        2 => Rule::Refuse(others[random.index(others.len())].to_owned()),
        3 => Rule::Remove(object.kind, field),
        _ => Rule::Change(object.kind, field),
    });
    match random.below(4) {
        0 => world.lose_object(&object),
        1 => world.set("networkPolicy", json!({ "mode": "Managed" })),
        2 => world.set("service", json!({ "type": "LoadBalancer" })),
        _ => {}
    }
}

fn begin(seed: u64, random: &mut Random) -> World {
    let mut world = World::new(random.replicas(), random.below(3) as usize);
    world.brokers.feature_level += u32::from(seed % 2 == 1);
    if random.below(2) == 0 {
        world.set(
            "storage",
            json!({ "retention": { "whenScaled": "Delete" } }),
        );
    }
    if WITH_MACHINES.contains(&seed) {
        let count = world.desired.replicas + random.below(2);
        world.place(&"abcdef"[..count as usize], volumes(seed));
        world.set("replaceLostAfter", json!("1m"));
    }
    if seed >= WITH_ADMISSION && seed.is_multiple_of(3) {
        world.add_rule(Rule::StripPods);
    }
    world
}

fn volumes(seed: u64) -> Volumes {
    match seed % 5 {
        0 => Volumes::Attachable,
        _ => Volumes::Local,
    }
}

/// Lets time pass, and perhaps deletes the Nodes of lost machines or adds one.
fn change_machines(world: &mut World, random: &mut Random) {
    match random.below(4) {
        0 => world.add_machine(),
        1 => world.delete_nodes(),
        _ => {}
    }
    for _ in 0..random.below(25) {
        world.tick(random.below(6) as usize);
    }
}

fn history(seed: u64) {
    let mut random = Random(seed);
    let mut world = begin(seed, &mut random);
    for event in 0..2 + random.below(8) {
        if seed >= WITH_ADMISSION && random.below(2) == 0 {
            add_rule(&mut world, &mut random);
        }
        let ordinal = random.below(world.status().replicas.unsigned_abs().max(1));
        match random.below(if seed < WITH_STORAGE { 14 } else { 22 }) {
            0 | 1 => world.set("image", json!(format!("millrace:{event}"))),
            2 => world.set("image", json!(BAD_IMAGE)),
            3 | 4 => world.set("replicas", json!(random.replicas())),
            5 => world.set("update", closed_window()),
            6 => world.lose_pod(ordinal),
            7 | 8 => world.lose_volume(ordinal),
            9 | 10 => world.lose_machine(ordinal),
            11 => world.replace(ordinal),
            12 | 13 => world.delete_nodes(),
            14..=16 => world.set("hibernate", json!(!world.desired.hibernates)),
            17 => world.set_class(BAD_CLASS),
            _ => {
                world.set_class(["fast", "slow"][random.below(2) as usize]);
                // A move takes many steps, and the next event should hit any of them.
                for _ in 0..random.below(30) {
                    world.tick(random.below(6) as usize);
                }
            }
        }
        if WITH_MACHINES.contains(&seed) {
            change_machines(&mut world, &mut random);
        }
        for _ in 0..random.below(7) {
            world.tick(random.below(6) as usize);
            if random.below(3) == 0 {
                world.obey();
            }
        }
    }
    if seed >= WITH_ADMISSION {
        // What a person orders may be refused too, so the advice can stay the same for ever.
        for _ in 0..20 {
            world.settle();
            if world.obey().is_none() {
                break;
            }
        }
        world.settle();
        world.assert_stable_or_stalled();
        world.lift_rules();
    }
    if WITH_MACHINES.contains(&seed) {
        world.delete_nodes();
        world.add_machine();
        world.settle();
        world.assert_healed();
    }
    world.repair();
    world.assert_repaired();
    if WITH_MACHINES.contains(&seed) && volumes(seed) == Volumes::Local && !world.has_lost_data() {
        world.assert_spread();
    }
}

#[test]
fn every_history_ends_stable_if_a_person_follows_the_conditions() {
    let seeds: Vec<u64> = match std::env::var("MILLRACE_SEEDS") {
        Ok(range) => {
            let (start, end) = range.split_once("..").unwrap();
            (start.parse().unwrap()..end.parse().unwrap()).collect()
        }
        // The single seeds have found dead ends.
        Err(_) => (0..20)
            .chain(WITH_STORAGE..WITH_STORAGE + 20)
            .chain(WITH_MACHINES.take(20))
            .chain(WITH_ADMISSION..WITH_ADMISSION + 20)
            .chain([111, 364, 474])
            .collect(),
    };
    let fails = |seed: &u64| std::panic::catch_unwind(|| history(*seed)).is_err();
    let failed: Vec<u64> = seeds.into_iter().filter(fails).collect();
    assert!(
        failed.is_empty(),
        "repeat these with MILLRACE_SEEDS=START..END: {failed:?}"
    );
}
