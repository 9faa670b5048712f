//! Checks the planner's model of the brokers against real processes. Both get the same faults and
//! admin calls. After each, they must come to rest with the same view, answers and readiness.
//!
//! The model does not predict which of two alike nodes gets a replica or leads: it takes that over.
//!
//! `MILLRACE_STEPS='kill 1, drain 0'` replaces the steps of a test.

#[path = "../../tests/pure/model/brokers.rs"]
mod model;

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use millrace_crds::{FounderStatus, FoundingStatus};
use millrace_test_kit::broker::{Launch, Node};
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use self::model::SHARDS;
use super::{Brokers as _, Wire};
use crate::brokers::facts::{
    self, Act, Answer, Blocker, ClusterId, Leader, Question, Reply, Said, View,
};
use crate::token::Token;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const CLUSTER_ID: &str = "fresh0fresh0";
const TOKEN: &str = "token-of-the-test";
const PODS_MAX: usize = 5;
/// A queue whose only copy is in the shard after the ordinary ones.
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: single}
spec: {replication: 1}
";
/// Time limit for elections and the moves of empty shards, on a busy machine.
const LIMIT: Duration = Duration::from_secs(45);
/// Brokers are at rest if they agree with the model for longer than an election takes.
const AT_REST: Duration = Duration::from_secs(3);

#[tokio::test]
async fn brokers_restart_and_lose_their_majority_as_in_the_model() -> Result<()> {
    let steps = "drain 1, kill 1, kill 2, undrain 1, start 1, undrain 1, start 2, forget 2, \
                 recover 1";
    compare(3, steps).await
}

#[tokio::test]
async fn two_lost_disks_are_recovered_from_as_in_the_model() -> Result<()> {
    let steps = "kill 1, kill 2, wipe 1, wipe 2, cordon 1, kill 0, start 0, recover 0";
    compare(3, steps).await
}

#[tokio::test]
async fn an_only_copy_is_lost_and_begins_empty_as_in_the_model() -> Result<()> {
    let steps = "empty 1, kill 0, empty 1, wipe 0, forget 0, empty 1";
    compare(3, steps).await
}

#[tokio::test]
async fn brokers_are_added_and_removed_as_in_the_model() -> Result<()> {
    let steps = "cordon 0, start 1, start 2, start 3, cordon 0, uncordon 0, cordon 3, kill 3, \
                 forget 3, kill 2, cordon 2, forget 2";
    compare(1, steps).await
}

/// `kill`, `start`, `wipe`, `recover` and `empty` name a pod; admin calls name a node by the order
/// of first starts. Pod 0 begins with the only copy of a shard.
async fn compare(founders: usize, steps: &str) -> Result<()> {
    let steps = std::env::var("MILLRACE_STEPS").unwrap_or_else(|_| steps.to_owned());
    let mut pair = Pair::bootstrap(founders).await?;
    let mut differences = Vec::new();
    for step in ["start 0"].into_iter().chain(steps.split(", ")) {
        let (verb, number) = step.split_once(' ').context("a verb and a number")?;
        let done = pair.apply(verb, number.parse()?).await;
        for error in [done.err(), pair.agree().await.err()].into_iter().flatten() {
            differences.push(format!("after {step}: {error:#}"));
        }
    }
    let nodes = pair.ids.iter().enumerate();
    let text = nodes.fold(differences.join("\n"), |text, (number, id)| {
        text.replace(id, &number.to_string())
    });
    ensure!(differences.is_empty(), "{text}");
    Ok(())
}

fn token() -> Token {
    Token::from_secret(TOKEN.as_bytes()).unwrap()
}

struct LocalPod {
    process: Option<Launch>,
    node: Node,
    wire: Wire,
    peer: SocketAddr,
    metrics: SocketAddr,
    node_id: String,
}

impl LocalPod {
    /// Has the options that the operator gives.
    fn new(peer: SocketAddr, peers: &str) -> Result<Self> {
        let (node, control, metrics) = (Node::new("")?, ports::free()?, ports::free()?);
        let token_file = node.file("token");
        fs::write(&token_file, TOKEN)?;
        let node = node
            .with(["--control-listen", &control.to_string()])
            .with(["--control-token-file", &token_file.to_string_lossy()])
            .with(["--metrics-listen", &metrics.to_string()])
            .with(["--cluster-id", CLUSTER_ID])
            .with(["--peer-listen", &peer.to_string()])
            .with(["--join", peers]);
        Ok(Self {
            process: None,
            node,
            wire: Wire::new(control.port()),
            peer,
            metrics,
            node_id: String::new(),
        })
    }

    async fn start(&mut self) -> Result<()> {
        if self.process.is_none() {
            self.process = Some(self.node.launch()?);
        }
        let identify = async || Ok(self.wire.identify(HOST, &token()).await.ok());
        let said = until("a broker to answer", LIMIT, identify).await?;
        self.node_id = said.node_id().context("an id")?.to_owned();
        Ok(())
    }

    async fn is_ready(&self) -> Result<bool> {
        let mut socket = TcpStream::connect(self.metrics).await?;
        socket.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await?;
        let mut status = [0; 12];
        socket.read_exact(&mut status).await?;
        Ok(status.ends_with(b"200"))
    }
}

/// Real brokers and their model.
struct Pair {
    pods: Vec<LocalPod>,
    /// All nodes that ever ran.
    ids: Vec<String>,
    model: model::Brokers,
}

impl Pair {
    async fn bootstrap(count: usize) -> Result<Self> {
        let peers = (0..PODS_MAX).map(|_| ports::free());
        let peers = peers.collect::<Result<Vec<_>>>()?;
        let all: Vec<String> = peers.iter().map(ToString::to_string).collect();
        let pods = peers
            .iter()
            .map(|peer| LocalPod::new(*peer, &all.join(",")));
        let mut pods = pods.collect::<Result<Vec<_>>>()?;
        let file = pods[0].node.file("single.yaml");
        fs::write(&file, TOPOLOGY)?;
        pods[0].node.set(["--topology", &file.to_string_lossy()]);
        let mut founders = Vec::new();
        for pod in &mut pods[..count] {
            pod.start().await?;
            pod.node.unset("--topology");
            let (node_id, address) = (pod.node_id.clone(), pod.peer.to_string());
            founders.push(FounderStatus { node_id, address });
        }
        let founding = FoundingStatus {
            shards: SHARDS.try_into()?,
            replication: 3,
            founders,
            done: false,
        };
        let (id, token) = (ClusterId::parse(CLUSTER_ID).context("an id")?, token());
        for pod in &pods[..count] {
            pod.wire.bootstrap(HOST, &token, &id, &founding).await?;
        }
        let (holder, level) = until("the shard with one copy", LIMIT, async || {
            let view = pods[0].wire.view(HOST, &token).await.unwrap_or_default();
            let voters = view.shards.get(&(SHARDS + 1)).map(|it| it.voters.clone());
            let has_it =
                |pod: &LocalPod| voters.as_ref().is_some_and(|it| it.contains(&pod.node_id));
            let holder = pods.iter().position(has_it);
            Ok(holder.map(|it| (it, view.feature_level)))
        })
        .await?;
        pods.swap(0, holder);
        let ids: Vec<String> = pods[..count].iter().map(|it| it.node_id.clone()).collect();
        let mut model = model::Brokers::found(&ids, 1);
        model.feature_level = level;
        Ok(Self { pods, ids, model })
    }

    fn running(&self) -> impl Iterator<Item = &LocalPod> {
        self.pods.iter().filter(|pod| pod.process.is_some())
    }

    /// The first member that runs. Cordoned ones come last: they give up the catalogue and then
    /// refuse, so the operator asks the next.
    fn asked(&self) -> Result<&Wire> {
        let members = self.running().filter_map(|pod| {
            let node = self.model.nodes.get(&pod.node_id)?;
            Some((node.is_cordoned, &pod.wire))
        });
        let member = members.min_by_key(|it| it.0);
        member.map(|it| it.1).context("no member runs")
    }

    async fn apply(&mut self, verb: &str, number: usize) -> Result<()> {
        let (pod, token) = (&mut self.pods[number], token());
        let (real, modelled) = match verb {
            "kill" | "start" | "wipe" => {
                if verb != "start" {
                    pod.process = None;
                }
                if verb == "wipe" {
                    fs::remove_dir_all(pod.node.data_dir())?;
                }
                if verb != "kill" {
                    pod.start().await?;
                }
                if !self.ids.contains(&pod.node_id) {
                    self.ids.push(pod.node_id.clone());
                }
                return Ok(());
            }
            "recover" => {
                let real = match pod.wire.recover(HOST, &token, &pod.node_id).await? {
                    Reply::Accepted(_) => Ok(()),
                    Reply::Refused(why) => Err(super::Unanswered(why)),
                };
                let modelled = self.model.recover(&pod.node_id);
                (real, matches!(modelled, Reply::Accepted(_)))
            }
            "empty" => {
                let (id, shards) = (&pod.node_id, [SHARDS + 1]);
                let real = pod.wire.begin_empty(HOST, &token, id, &shards).await;
                (real, self.model.begin_empty(id, shards[0]).is_some())
            }
            _ => {
                use Act::{Cordon, Drain, Forget, Uncordon, Undrain};
                let mut acts = [Drain, Undrain, Cordon, Uncordon, Forget].into_iter();
                let act = acts.find(|it| it.verb() == verb).context("no such step")?;
                let id = &self.ids[number];
                let real = self.asked()?.act(HOST, &token, act, id).await;
                (real, self.model.act(act, id).is_some())
            }
        };
        ensure!(real.is_ok() == modelled, "unlike the model: {real:?}");
        Ok(())
    }

    /// Brings the model to rest, and waits until the brokers agree with it.
    async fn agree(&mut self) -> Result<()> {
        self.model.up = self.running().map(|pod| pod.node_id.clone()).collect();
        for _ in 0..20 {
            self.model.place();
            for (ordinal, pod) in (0..).zip(&self.pods) {
                if pod.process.is_some() {
                    self.model.join(ordinal, &pod.node_id);
                }
            }
        }
        if self.model.view().is_none() {
            return Ok(());
        }
        let (mut since, mut last) = (Instant::now(), String::new());
        let agreed = until("the brokers to agree", LIMIT, async || {
            match self.observe().await {
                Ok(model) => return Ok((since.elapsed() > AT_REST).then_some(model)),
                Err(error) => (since, last) = (Instant::now(), format!("{error:#}")),
            }
            Ok(None)
        })
        .await;
        self.model = agreed.context(last)?;
        Ok(())
    }

    /// The model with the choices of the brokers; an error if they differ in anything else.
    async fn observe(&self) -> Result<model::Brokers> {
        let (wire, token) = (self.asked()?, token());
        let view = wire.view(HOST, &token).await?;
        let model = with_choices(self.model.clone(), &view);
        let (mut real, mut modelled) = (lines(&view), lines(&model.view().context("a view")?));
        for (id, node) in &model.nodes {
            let caught_up = (!node.is_cordoned).then(|| Question::CaughtUp(id.clone()));
            for question in caught_up.into_iter().chain([Question::CanStop(id.clone())]) {
                let answer = wire.ask(HOST, &token, &question).await.ok();
                real.extend(answer_lines(&question, answer));
                modelled.extend(answer_lines(&question, model.ask(&question)));
            }
        }
        for pod in self.running() {
            let id = &pod.node_id;
            let line = |member: bool, ready: bool| format!("{id}: member {member}, ready {ready}");
            let is_member = matches!(pod.wire.identify(HOST, &token).await?, Said::Member { .. });
            real.insert(line(is_member, pod.is_ready().await?));
            modelled.insert(line(model.nodes.contains_key(id), model.is_ready(id)));
        }
        if real != modelled {
            let (real, modelled) = (&real - &modelled, &modelled - &real);
            bail!("the brokers say {real:#?}, and the model {modelled:#?}");
        }
        Ok(model)
    }
}

/// Takes over the voters of a shard if they are in the same states as the model's. The leader comes
/// first, which makes it the model's unless it is drained.
fn with_choices(mut model: model::Brokers, view: &View) -> model::Brokers {
    for (number, shard) in &view.shards {
        let states = |voters: &[String]| {
            let is_cordoned = |id: &String| model.nodes.get(id).map(|it| it.is_cordoned);
            let state = |id: &String| (is_cordoned(id), model.up.contains(id));
            let mut states: Vec<_> = voters.iter().map(state).collect();
            states.sort_unstable();
            states
        };
        if model.voters.get(number).map(|it| states(it)) == Some(states(&shard.voters)) {
            let mut voters = shard.voters.clone();
            voters.sort_by_key(|id| !matches!(&shard.leader, Leader::Node(it) if it == id));
            model.voters.insert(*number, voters);
        }
    }
    model
}

fn lines(view: &View) -> BTreeSet<String> {
    let nodes = view.nodes.iter().map(|(id, it)| {
        let (drained, cordoned, votes) = (it.is_drained, it.is_cordoned, it.votes);
        format!("node {id}: drained {drained}, cordoned {cordoned}, {votes} votes")
    });
    let shards = view.shards.clone().into_iter().map(|(number, mut shard)| {
        shard.voters.sort();
        format!("{number}: {shard:?}")
    });
    let ordinary = format!("{:?} ordinary shards", view.ordinary_shards);
    nodes.chain(shards).chain([ordinary]).collect()
}

/// What the planner tells apart in an answer.
fn answer_lines(question: &Question, answer: Option<Answer>) -> Vec<String> {
    let line = |blocker: &Blocker| match (question, blocker) {
        // The brokers choose the node to which an only copy moves.
        (Question::CaughtUp(_), Blocker::NoLeader(shard, _)) if *shard > SHARDS => {
            format!("a node waits for a leader of {shard}")
        }
        (_, Blocker::Leads(_)) => format!("{question:?}: leads"),
        (_, Blocker::NoLeader(shard, _)) => format!("{question:?}: no leader of {shard}"),
        (_, Blocker::OnlyCopy(shard, _)) => format!("{question:?}: only copy of {shard}"),
        (_, Blocker::Other(_)) => format!("{question:?}: other"),
    };
    match answer {
        None => vec![format!("{question:?}: no answer")],
        Some(Answer::Yes) => Vec::new(),
        Some(Answer::No(blockers)) => blockers.iter().map(line).collect(),
    }
}
