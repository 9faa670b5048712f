//! The faults that hit a single node of a cluster.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use millrace_test_kit::chance::Chance;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// The process is killed and started again.
    Kill,
    /// The process gets SIGTERM, as when its machine is drained, and is started again.
    Stop,
    /// The process is frozen for longer than an election takes.
    Pause,
    /// Network links of the node are cut: all, some, or in one direction only.
    Cut,
    /// The process is killed and started again with an empty disk.
    Wipe,
    /// The process is killed or stopped, and started again with an earlier copy of its disk.
    Restore,
    /// A second process is started with a copy of the disk.
    Clone,
    /// Two nodes are killed, and each is started again with the disk of the other one.
    Swap,
    /// The node, or all nodes, are stopped and started again with other addresses.
    Readdress,
    /// Syncs of the disk take long.
    Slow,
    /// The disk is full.
    Full,
    /// No fault, but a request to hand over the leadership of a shard. Always sent to the leader.
    Transfer,
}

/// The links of a node that are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// All links, in both directions.
    Both,
    /// Only messages from the node.
    Out,
    /// Only messages to the node.
    In,
    /// The link to one other node, in both directions.
    One(usize),
}

/// The fault of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blow {
    /// Kind of the fault.
    pub fault: Fault,
    /// The affected links, for [`Fault::Cut`].
    pub cut: Cut,
    /// Duration of the fault.
    pub lasts: Duration,
    /// Whether the fault hits the leader or another node.
    pub hits_leader: bool,
}

/// Upper bound for the duration. Some faults end before any node notices them; others last longer
/// than an election, which takes 0.8 to 1.6 s.
const LASTS_MS_MAX: u64 = 4_000;
/// Lower bound for [`Fault::Pause`], long enough to be noticed.
const PAUSE_MS_MIN: u64 = 2_000;

impl Blow {
    /// Chooses a fault at random. Leaders and followers are hit in turn.
    pub fn choose(chance: &mut Chance, round: u32, faults: &[Fault], nodes: usize) -> Self {
        let pick = chance.below(faults.len() as u64);
        let fault = usize::try_from(pick).ok().and_then(|n| faults.get(n));
        let fault = fault.copied().unwrap_or(Fault::Kill);
        let cut = match chance.below(4) {
            0 => Cut::Out,
            1 => Cut::In,
            2 => Cut::One(usize::try_from(chance.below(nodes as u64 - 1)).unwrap_or(0)),
            _ => Cut::Both,
        };
        let least = if fault == Fault::Pause {
            PAUSE_MS_MIN
        } else {
            0
        };
        Self {
            fault,
            cut,
            lasts: Duration::from_millis(least + chance.below(LASTS_MS_MAX - least)),
            hits_leader: round % 2 == 1 || fault == Fault::Transfer,
        }
    }

    /// The same fault, but on the leader in any case.
    #[must_use]
    pub const fn on_leader(self) -> Self {
        Self {
            hits_leader: true,
            ..self
        }
    }

    /// The blocked directions, as pairs of sender and receiver, when the fault hits `node`.
    #[must_use]
    pub fn blocked_links(&self, node: usize, nodes: usize) -> Vec<(usize, usize)> {
        let others: Vec<usize> = (0..nodes).filter(|other| *other != node).collect();
        let out = |others: &[usize]| others.iter().map(|other| (node, *other)).collect();
        let into = |others: &[usize]| others.iter().map(|other| (*other, node)).collect();
        match self.cut {
            Cut::Out => out(&others),
            Cut::In => into(&others),
            Cut::Both => [out(&others), into(&others)].concat(),
            Cut::One(n) => {
                let one = &others[n % others.len()..][..1];
                [out(one), into(one)].concat()
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Cut => "cut",
            Self::Wipe => "wipe",
            Self::Restore => "restore",
            Self::Clone => "clone",
            Self::Swap => "swap",
            Self::Readdress => "readdress",
            Self::Slow => "slow",
            Self::Full => "full",
            Self::Transfer => "transfer",
        })
    }
}

impl fmt::Display for Blow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fault {
            Fault::Kill => write!(f, "killed")?,
            Fault::Stop => write!(f, "ended")?,
            Fault::Pause => write!(f, "paused")?,
            Fault::Cut => write!(f, "cut off ({:?})", self.cut)?,
            Fault::Wipe => write!(f, "wiped")?,
            Fault::Restore => write!(f, "restored from a copy that was made before it ran on")?,
            Fault::Clone => return write!(f, "started a second time, from a copy"),
            Fault::Swap => write!(f, "killed, and started on the disk of another node,")?,
            Fault::Readdress => write!(f, "moved to another address")?,
            Fault::Slow => write!(f, "slowed down")?,
            Fault::Full => write!(f, "full")?,
            Fault::Transfer => return write!(f, "hands over"),
        }
        write!(f, " for {:?}", self.lasts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blow(cut: Cut) -> Blow {
        Blow {
            fault: Fault::Cut,
            cut,
            lasts: Duration::ZERO,
            hits_leader: true,
        }
    }

    #[test]
    fn a_cut_names_the_ways_that_it_closes() {
        assert_eq!(blow(Cut::Out).blocked_links(1, 3), [(1, 0), (1, 2)]);
        assert_eq!(blow(Cut::In).blocked_links(1, 3), [(0, 1), (2, 1)]);
        assert_eq!(blow(Cut::Both).blocked_links(0, 3).len(), 4);
        assert_eq!(blow(Cut::One(1)).blocked_links(1, 3), [(1, 2), (2, 1)]);
    }

    #[test]
    fn leaders_and_followers_are_hit_in_turn_and_a_pause_outlasts_an_election() {
        let mut chance = Chance::new(3);
        for round in 1..100 {
            let blow = Blow::choose(&mut chance, round, &[Fault::Pause], 3);
            assert_eq!(blow.hits_leader, round % 2 == 1);
            assert!(blow.lasts >= Duration::from_millis(PAUSE_MS_MIN));
        }
    }
}
