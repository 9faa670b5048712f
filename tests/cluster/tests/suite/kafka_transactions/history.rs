//! Judges what transactional clients report. Transaction N of a writer has the record `WRITER-N` in
//! each partition, and sets the writer's group offset to N. That offset, which the writer reads
//! after each transaction, also tells how one with an unknown outcome has ended.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};

pub(super) const PARTITIONS: usize = 4;

/// The reports of all clients, by name.
#[derive(Debug, Default)]
pub(super) struct Histories {
    clients: BTreeMap<&'static str, ClientHistory>,
    outcomes: BTreeMap<String, usize>,
    pub(super) faults: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct ClientHistory {
    is_writing: bool,
    committed: Vec<u64>,
    /// Offsets and values, by partition.
    pub(super) read: [Vec<(u64, String)>; PARTITIONS],
    pub(super) positions: [u64; PARTITIONS],
}

impl Histories {
    pub(super) fn of(&mut self, name: &'static str) -> &mut ClientHistory {
        self.clients.entry(name).or_default()
    }

    pub(super) fn add_writer(&mut self, name: &'static str) {
        self.of(name).is_writing = true;
    }

    /// Takes a line of a client; `None` if it has ended.
    pub(super) fn note(&mut self, name: &'static str, line: Option<&str>) {
        let noted = line.context("the client has ended");
        if let Err(error) = noted.and_then(|line| self.parse(name, line)) {
            self.faults.push(format!("{name}, {line:?}: {error}"));
        }
    }

    /// The number of commits of each writer.
    pub(super) fn commits(&self) -> Vec<usize> {
        let writers = self.clients.values().filter(|it| it.is_writing);
        writers.map(|it| it.committed.len()).collect()
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.clients.values().all(|it| !it.is_writing)
    }

    pub(super) fn has_same_positions(&self) -> bool {
        let positions = || self.clients.values().map(|it| it.positions);
        positions().min() == positions().max()
    }

    /// Checks that each reader has exactly the committed records, in order and at the same offsets.
    /// Returns a summary.
    pub(super) fn judge(&self) -> Result<String> {
        ensure!(self.faults.is_empty(), "{:?}", self.faults);
        let (first, all) = self.clients.first_key_value().context("no client")?;
        for (name, client) in &self.clients {
            ensure!(
                client.read == all.read,
                "{name} and {first} differ: {self:?}"
            );
            let value = |number| format!("{name}-{number}");
            let wanted: Vec<String> = client.committed.iter().map(value).collect();
            for (partition, records) in all.read.iter().enumerate() {
                let values = records.iter().map(|(_, value)| value.as_str());
                let found: Vec<&str> = values.filter(|it| it.starts_with(name)).collect();
                ensure!(
                    found == wanted,
                    "partition {partition} has {found:?}; want {wanted:?}"
                );
            }
        }
        Ok(format!("transactions: {:?}", self.outcomes))
    }

    fn parse(&mut self, name: &'static str, line: &str) -> Result<()> {
        let client = self.of(name);
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["read", partition, offset, value] => {
                client.read[partition.parse::<usize>()?].push((offset.parse()?, value.into()));
            }
            ["at", partition, next] => {
                client.positions[partition.parse::<usize>()?] = next.parse()?
            }
            ["stopped"] => client.is_writing = false,
            [
                outcome @ ("committed" | "unknown" | "aborted" | "abandoned"),
                number,
                cursor,
            ] => {
                let (number, cursor): (u64, u64) = (number.parse()?, cursor.parse()?);
                if outcome == "committed" || (outcome == "unknown" && cursor == number) {
                    client.committed.push(number);
                }
                let wanted = client.committed.last().copied().unwrap_or(0);
                ensure!(cursor == wanted, "want the group offset {wanted}");
                *self.outcomes.entry(outcome.into()).or_default() += 1;
            }
            // Java also logs to stdout.
            _ => println!("{name}: {line}"),
        }
        Ok(())
    }
}

#[test]
fn the_checker_finds_each_anomaly() {
    let good = "committed 1 1,aborted 2 1,unknown 3 1,\
                read 0 0 a-1,read 1 0 a-1,read 2 0 a-1,read 3 0 a-1";
    let is_good = |lines: &str, of_second_reader: &str| {
        let mut all = Histories::default();
        lines.split(',').for_each(|line| all.note("a", Some(line)));
        let reads = of_second_reader.split(',').filter(|it| it.contains("read"));
        reads.for_each(|line| all.note("b", Some(line)));
        all.judge().is_ok()
    };
    assert!(is_good(good, good));
    assert!(!is_good(good, &good.replace("read 3 0", "read 3 1")));
    for (anomaly, lines) in [
        ("aborted read", format!("{good},read 0 1 a-2")),
        ("repeated write", format!("{good},read 0 1 a-1")),
        ("lost write", format!("{good},committed 4 4")),
        ("torn", good.replace(",read 3 0 a-1", "")),
        ("aborted offset", good.replace("aborted 2 1", "aborted 2 2")),
        ("offset alone", good.replace("unknown 3 1", "unknown 3 3")),
    ] {
        assert!(!is_good(&lines, &lines), "{anomaly}");
    }
}
