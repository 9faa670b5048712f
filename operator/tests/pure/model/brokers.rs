//! A model of the brokers, as far as the operator sees them. It has no old disks, and its views
//! list no learners. `operator/src/brokers/processes.rs` compares it with real brokers.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Act, Answer, Blocker, Leader, Node, Question, Reply, Shard, View};

/// Number of data shards with the cluster's replication. The next shard may have its own.
pub(crate) const SHARDS: u32 = 3;

#[derive(Clone, Debug, Default)]
pub(crate) struct Brokers {
    /// The nodes in the catalogue.
    pub(crate) nodes: BTreeMap<String, Node>,
    /// The nodes that run.
    pub(crate) up: BTreeSet<String>,
    pub(crate) voters: BTreeMap<u32, Vec<String>>,
    /// The node that has last registered with the address of each pod.
    addresses: BTreeMap<u32, String>,
    replaced: BTreeSet<String>,
    /// The nodes that have seen a leader of the metadata shard since their start.
    have_seen_leader: BTreeSet<String>,
    own_replication: usize,
    pub(crate) feature_level: u32,
}

impl Brokers {
    /// The shard with a replication of its own is on the last nodes; 0 leaves it out.
    pub(super) fn found(ids: &[String], own_replication: usize) -> Self {
        let mut brokers = Self {
            nodes: ids.iter().map(|id| (id.clone(), Node::default())).collect(),
            addresses: (0..).zip(ids.iter().cloned()).collect(),
            own_replication,
            feature_level: 4,
            ..Self::default()
        };
        for shard in 0..=SHARDS + u32::from(own_replication > 0) {
            let ring = ids
                .iter()
                .rev()
                .cycle()
                .skip((shard % (SHARDS + 1)) as usize);
            let voters = ring.take(brokers.wanted(shard)).cloned().collect();
            brokers.voters.insert(shard, voters);
        }
        brokers
    }

    /// A drained node leads only if no other one can.
    pub(super) fn leader(&self, shard: u32) -> Option<&String> {
        let voters = self.voters.get(&shard)?;
        let up = voters.iter().filter(|id| self.up.contains(*id));
        let has_majority = up.clone().count() * 2 > voters.len();
        up.min_by_key(|id| self.nodes[*id].is_drained)
            .filter(|_| has_majority)
    }

    /// A member is ready while any shard is led. Its own only copy counts only with a majority.
    pub(super) fn is_ready(&self, id: &str) -> bool {
        let counts = |(shard, voters): (&u32, &Vec<String>)| {
            let is_own = voters.len() == 1 && voters[0] == id;
            self.leader(*shard).is_some() && (!is_own || self.leader(0).is_some())
        };
        self.nodes.contains_key(id) && self.voters.iter().any(counts)
    }

    /// A new node replaces the one that had its address.
    pub(super) fn join(&mut self, ordinal: u32, id: &str) {
        if self.nodes.contains_key(id) || self.leader(0).is_none() {
            return;
        }
        if let Some(old) = self.addresses.insert(ordinal, id.to_owned())
            && let Some(node) = self.nodes.get_mut(&old)
        {
            node.is_cordoned = true;
            self.replaced.insert(old);
        }
        self.nodes.insert(id.to_owned(), Node::default());
    }

    /// Adds or removes one voter of each shard with a leader. A silent node keeps its votes.
    pub(super) fn place(&mut self) {
        self.have_seen_leader.retain(|id| self.up.contains(id));
        if self.leader(0).is_some() {
            self.have_seen_leader.clone_from(&self.up);
        }
        for (shard, mut voters) in self.voters.clone() {
            if self.leader(0).and(self.leader(shard)).is_none() {
                continue;
            }
            let is_open = |id: &&String| !self.nodes[*id].is_cordoned;
            if voters.iter().filter(is_open).count() < self.wanted(shard) {
                let mut open = self.nodes.keys().filter(is_open);
                let next = open.find(|id| self.up.contains(*id) && !voters.contains(id));
                voters.extend(next.filter(|_| !self.awaits_a_node(shard)).cloned());
            } else if voters.len() > self.wanted(shard) {
                voters.sort_by_key(|id| (!is_open(&id), !self.up.contains(id)));
                voters.pop();
            }
            if voters.iter().filter(|id| self.up.contains(*id)).count() * 2 > voters.len() {
                self.voters.insert(shard, voters);
            }
        }
        for id in self.replaced.clone() {
            self.act(Act::Forget, &id);
        }
    }

    /// Any member that runs gives a view, with or without a majority.
    pub(super) fn view(&self) -> Option<View> {
        self.nodes.keys().find(|id| self.up.contains(*id))?;
        let mut view = View {
            feature_level: self.feature_level,
            ordinary_shards: Some(SHARDS),
            copying: None,
            nodes: self.nodes.clone(),
            shards: BTreeMap::new(),
        };
        for (number, voters) in &self.voters {
            let leader = self.leader(*number);
            let mut copies = 0;
            for id in voters {
                view.nodes.get_mut(id).unwrap().votes += 1;
                copies += u32::from(leader.is_some() && self.up.contains(id));
            }
            let shard = Shard {
                leader: leader.cloned().map_or(Leader::Nobody, Leader::Node),
                voters: voters.clone(),
                copies,
                is_changing: false,
                has_own_replication: *number > SHARDS,
            };
            view.shards.insert(*number, shard);
        }
        Some(view)
    }

    /// A shard that was declared with fewer than three replicas keeps no node from stopping.
    pub(super) fn ask(&self, question: &Question) -> Option<Answer> {
        let (Question::CanStop(id) | Question::CaughtUp(id)) = question;
        self.view()?.nodes.get(id)?;
        if matches!(question, Question::CaughtUp(_))
            && self.shards_of(id).is_empty()
            && self.awaits_a_node(1)
        {
            return Some(Answer::No(vec![Blocker::Other(
                "it does not vote yet".to_owned(),
            )]));
        }
        let is_cordoned = self.nodes[id].is_cordoned;
        let mut blockers = Vec::new();
        for (&shard, voters) in &self.voters {
            let words = || format!("shard {shard}");
            let stops = matches!(question, Question::CanStop(_));
            let is_due = !stops && self.next_holder(shard) == Some(id);
            // Every node that may have replicas has the metadata shard.
            if !voters.contains(id) && (shard > 0 || is_cordoned) && !is_due {
                continue;
            }
            if stops && is_cordoned && shard > 0 && voters.len() == 1 {
                blockers.push(Blocker::OnlyCopy(shard, words()));
            }
            let others = voters
                .iter()
                .filter(|it| *it != id && self.up.contains(*it));
            let is_needed = others.count() * 2 <= voters.len();
            match self.leader(shard) {
                _ if stops && shard > SHARDS => {}
                None => blockers.push(Blocker::NoLeader(shard, words())),
                Some(leader) if stops => {
                    blockers.extend((leader == id).then(|| Blocker::Leads(words())));
                    blockers.extend(is_needed.then(|| Blocker::Other(words())));
                }
                Some(_) if self.up.contains(id) => {}
                Some(_) => blockers.push(Blocker::Other(words())),
            }
        }
        Some(if blockers.is_empty() {
            Answer::Yes
        } else {
            Answer::No(blockers)
        })
    }

    /// `None` if the brokers refuse.
    pub(super) fn act(&mut self, act: Act, id: &str) -> Option<()> {
        self.leader(0)?;
        match act {
            Act::Drain | Act::Undrain => self.nodes.get_mut(id)?.is_drained = act == Act::Drain,
            Act::Cordon => {
                self.nodes
                    .iter()
                    .find(|(other, it)| *other != id && !it.is_cordoned)?;
                self.nodes.get_mut(id)?.is_cordoned = true;
            }
            Act::Uncordon => self.nodes.get_mut(id)?.is_cordoned = self.replaced.contains(id),
            Act::Forget if self.shards_of(id).is_empty() => drop(self.nodes.remove(id)),
            Act::Forget => return None,
        }
        Some(())
    }

    /// The node becomes the only voter of its leaderless shards. Every node has the metadata shard.
    pub(super) fn recover(&mut self, id: &str) -> Reply {
        let mut shards = self.shards_of(id);
        // A learner keeps its leader until it restarts.
        shards.extend((!self.have_seen_leader.contains(id)).then_some(0));
        shards.retain(|shard| self.leader(*shard).is_none());
        if shards.is_empty() {
            return Reply::Refused("every shard on this node has a leader".to_owned());
        }
        self.voters
            .extend(shards.iter().map(|shard| (*shard, vec![id.to_owned()])));
        Reply::Accepted(format!("shards {shards:?} go on"))
    }

    /// Returns the node that had the shard; `None` if the brokers refuse.
    pub(super) fn begin_empty(&mut self, id: &str, shard: u32) -> Option<String> {
        self.leader(0)
            .filter(|_| self.feature_level >= 5 && !self.nodes[id].is_cordoned)?;
        match self.voters[&shard].as_slice() {
            [old] if self.nodes[old].is_cordoned && !self.up.contains(old) => {
                self.voters.insert(shard, vec![id.to_owned()])?.pop()
            }
            _ => None,
        }
    }

    pub(super) fn shards_of(&self, id: &str) -> Vec<u32> {
        let has_it = |shard: &u32| self.voters[shard].iter().any(|it| it == id);
        self.voters.keys().copied().filter(has_it).collect()
    }

    /// The node that waits for the only copy of a shard, whose cordoned holder is silent.
    fn next_holder(&self, shard: u32) -> Option<&String> {
        let [holder] = self.voters[&shard].as_slice() else {
            return None;
        };
        let leaves = self.nodes[holder].is_cordoned && !self.replaced.contains(holder);
        let is_stuck = shard > SHARDS && leaves && !self.up.contains(holder);
        let open = self.nodes.iter().find(|(_, it)| !it.is_cordoned);
        open.map(|(id, _)| id).filter(|_| is_stuck)
    }

    /// New replicas get their votes together, so one on a silent node holds up the others.
    fn awaits_a_node(&self, shard: u32) -> bool {
        let open = self.nodes.iter().filter(|(_, it)| !it.is_cordoned);
        let there =
            open.filter(|(id, _)| self.up.contains(*id) || self.voters[&shard].contains(id));
        there.count() < self.wanted(shard)
    }

    fn wanted(&self, shard: u32) -> usize {
        let open = self
            .nodes
            .values()
            .filter(|it| !it.is_cordoned)
            .count()
            .max(1);
        match shard {
            0 => (open.min(5) - 1) | 1,
            1..=SHARDS => open.min(3),
            _ => open.min(self.own_replication),
        }
    }
}
