//! Runs two worlds on one clock, with a line in each direction.

mod story;

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use millrace_node::LinkTransport;

use super::{EndOfRun, Report, TURN_MICROS, TURNS_MAX, World, earlier};
use crate::guard;
use crate::host::Turn;
use crate::links::{GROUP, JobLedger, Line, LinkClient};
use crate::network::Packet;
use crate::plan::space::RESERVE_BYTES;
use crate::plan::{Plan, generate};
use crate::random::{Random, mix};
use crate::transactions::Script;

/// Time without faults in which every expectation has to be met.
const PATIENCE_MS: u64 = 120_000;
const RETRY_MS: u64 = 700;

struct LinkedWorlds<'a> {
    /// The source, and the receiver. They change places after each promotion.
    sides: [World<'a>; 2],
    /// The line that leads to each side.
    lines: [Arc<Line>; 2],
    ledger: Rc<RefCell<JobLedger>>,
    random: Random,
}

const SOURCE: usize = 0;
const RECEIVER: usize = 1;

/// The second cluster has the plan of the next seed.
pub(super) fn run(plan: &Plan, loud: bool) -> Report {
    let other = generate::plan(plan.seed.saturating_add(1));
    let mut east = World::new(plan, loud);
    let mut west = World::at(Arc::clone(&east.time), &other, loud);
    (east.name, west.name) = (Some("east"), Some("west"));
    let (mut sides, mut random) = ([east, west], Random::new(mix(plan.schedule)));
    for side in &mut sides {
        side.tune = |options| options.disk_reserve_bytes = RESERVE_BYTES;
    }
    let lines = sides
        .each_ref()
        .map(|it| Arc::new(Line::new(&it.state, &it.time, random.fork())));
    let mut both = LinkedWorlds {
        sides,
        lines,
        ledger: Rc::default(),
        random,
    };
    if catch_unwind(AssertUnwindSafe(|| both.play().ok())).is_err() {
        both.sides[SOURCE].violated("panic", guard::last().unwrap_or_default());
    }
    let mut reports = both.sides.map(World::into_report);
    reports.sort_by_key(|it| it.violation.is_none());
    let [one, other] = reports;
    let operations = both.ledger.borrow().last;
    Report {
        operations,
        crashes: one.crashes + other.crashes,
        faults: one.faults + other.faults,
        retained: one.retained + other.retained,
        trace: one.trace ^ mix(other.trace),
        ..one
    }
}

impl LinkedWorlds<'_> {
    fn client(&mut self, side: usize) -> LinkClient {
        let side = &self.sides[side];
        LinkClient {
            script: Script::new(&side.state, &side.time, self.random.bits()),
            ledger: Rc::clone(&self.ledger),
        }
    }

    /// Runs both worlds until they are idle, and moves the time to the next event.
    fn advance(&mut self) -> Result<(), EndOfRun> {
        for (side, line) in self.sides.iter().zip(self.lines.iter().rev()) {
            side.stop_at_violation()?;
            for client in side.clients() {
                client
                    .broker
                    .run_links(Arc::clone(line) as Arc<dyn LinkTransport>);
            }
        }
        let [one, other] = &mut self.sides;
        for _ in 0..TURNS_MAX {
            if let (Turn::Idle(a), Turn::Idle(b)) = (one.turn()?, other.turn()?) {
                let outside = earlier(one.next_outside(), other.next_outside());
                let least = one.time.now() + Duration::from_micros(TURN_MICROS);
                let next = earlier(earlier(a, b), outside).unwrap_or(least).max(least);
                one.advance_to(next)?;
                return other.advance_to(next);
            }
        }
        Err(one.violated(
            "liveness",
            format!("the nodes are still busy after {TURNS_MAX} turns"),
        ))
    }

    fn complete<T>(&mut self, work: impl Future<Output = T>) -> Result<T, EndOfRun> {
        let mut work = pin!(work);
        loop {
            match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(done) => return Ok(done),
                Poll::Pending => self.advance()?,
            }
        }
    }

    fn wait(&mut self, millis: u64) -> Result<(), EndOfRun> {
        let client = self.client(SOURCE);
        self.complete(client.script.sleep(millis))
    }

    /// Repeats something with clients of the source and the receiver until it succeeds.
    fn eventually<T>(
        &mut self,
        what: &'static str,
        attempt: impl AsyncFn(&LinkClient, &LinkClient) -> anyhow::Result<T>,
    ) -> Result<T, EndOfRun> {
        let (source, receiver) = (self.client(SOURCE), self.client(RECEIVER));
        let until = self.sides[SOURCE].time.millis() + PATIENCE_MS;
        loop {
            let done = self.complete(attempt(&source, &receiver))?;
            source
                .script
                .note(&(what, done.as_ref().err().map(ToString::to_string)));
            match done {
                Ok(done) => return Ok(done),
                Err(_) if self.sides[SOURCE].time.millis() < until => self.wait(RETRY_MS)?,
                Err(error) => return Err(self.sides[SOURCE].violated(what, error.to_string())),
            }
        }
    }
}

impl World<'_> {
    /// Keeps a receiver's calls between nodes that carry messages or the group's cursors.
    pub(super) fn overhear(&mut self, packet: &Packet) {
        if let (Some(heard), Packet::Question(link, request, _)) = (&mut self.overheard, packet)
            && request
                .windows(GROUP.len())
                .any(|it| it == GROUP.as_bytes())
            && !heard.iter().any(|it| it.1 == *request)
        {
            heard.push((link.from, request.clone()));
        }
    }

    /// Lets such a call arrive again at every node, as a delayed attempt would.
    fn repeat_call(&self, (from, request): &(usize, bytes::Bytes)) {
        for client in self.clients() {
            let (broker, request) = (client.broker.clone(), request.clone());
            if let Some(from) = self.net.id(*from) {
                client.run(async move { drop(broker.answer(from, request).await) });
            }
        }
    }
}
