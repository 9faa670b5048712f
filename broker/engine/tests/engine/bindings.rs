//! Bindings that know when they were declared and removed: from the catalogue to the cursors.

use millrace_engine::catalogue::{
    BindingStart, DeclaredBinding, ProblemKind, REMOVED_BINDINGS_MAX, RosterCommand,
};
use millrace_engine::command::Command;
use millrace_engine::spec::QueueSpec;
use millrace_engine::{CatalogueCommand, Semantics, Shard};
use millrace_types::{LogId, Offset, RULES_LEVEL, Wall};

use crate::catalogue::{Desk, topic};
use crate::formats::golden;
use crate::roster::{founded, registration};
use crate::starts::{bound_queue, starting};
use crate::support::{Bench, QUEUE, address, at, configure, queue_spec};

const TOPIC: &str = "topic/t/a";
const NAME: &str = "queue/t/q";

const fn wall(millis: u64) -> Wall {
    Wall::from_millis(millis)
}

fn earliest(pattern: &str) -> DeclaredBinding {
    starting(TOPIC, pattern, BindingStart::Earliest)
}

fn now(pattern: &str) -> DeclaredBinding {
    starting(TOPIC, pattern, BindingStart::Now)
}

fn from(pattern: &str, millis: u64) -> DeclaredBinding {
    starting(TOPIC, pattern, BindingStart::At(wall(millis)))
}

impl Desk {
    /// Lets all nodes of a new cluster register with a feature level.
    pub(crate) fn reach_level(&mut self, level: u32) {
        let found = RosterCommand::Found(founded());
        self.apply(found.into()).outcome.unwrap();
        for (node, address) in founded().nodes {
            let registered = registration(node, &address, level);
            self.apply(registered.into()).outcome.unwrap();
        }
        assert_eq!(self.catalogue.roster().feature_level(), level);
    }
}

/// A catalogue with the topic, and the shard of a queue that is told its bindings on demand.
struct Story {
    desk: Desk,
    bench: Bench,
}

impl Story {
    fn at_level(level: u32) -> Self {
        let mut desk = Desk::new(1);
        desk.reach_level(level);
        let objects = vec![topic(TOPIC, 1), bound_queue(Vec::new())];
        desk.change(objects, Vec::new()).unwrap();
        let mut bench = Bench::new(queue_spec());
        let semantics = Semantics::Current;
        bench.apply(Command::Upgrade { semantics });
        Self { desk, bench }
    }

    fn new() -> Self {
        Self::at_level(RULES_LEVEL)
    }

    fn declare(&mut self, millis: u64, bindings: Vec<DeclaredBinding>) {
        self.desk.now = wall(millis);
        let queue = vec![bound_queue(bindings)];
        self.desk.change(queue, Vec::new()).unwrap();
    }

    fn spec(&self) -> QueueSpec {
        let (shard, log) = self.desk.log(NAME);
        let mut commands = self.desk.catalogue.commands_for(shard, 0).into_iter();
        let spec = commands.find_map(|command| match command {
            Command::ConfigureQueue { log: it, spec, .. } if it == log => Some(spec),
            _ => None,
        });
        spec.unwrap()
    }

    /// The patterns that apply to a message which was stored at a time.
    fn applying(&self, millis: u64) -> Vec<String> {
        let spec = self.spec();
        let filters = spec.bindings.iter().flat_map(|it| it.timed_filters());
        let applying = filters.filter(|(_, times)| times.contains(wall(millis)));
        applying.map(|(it, _)| it.pattern.clone()).collect()
    }

    fn partition(&self) -> LogId {
        self.desk.placed(TOPIC).partitions()[0].1
    }

    fn tell(&mut self) {
        let revision = self.desk.catalogue.revision();
        self.apply(configure(QUEUE, NAME, revision, self.spec()));
    }

    fn apply(&mut self, command: Command) {
        self.bench.apply(command);
        let shard = &self.bench.shard;
        assert_eq!(Shard::restore(&shard.snapshot()).as_ref(), Ok(shard));
    }

    fn move_cursor(&mut self, to: u64) {
        self.apply(Command::Transfer {
            queue: QUEUE,
            revision: self.bench.queue().revision(),
            partition: self.partition(),
            from: self.cursor().unwrap(),
            to: at(to),
            batch: None,
        });
    }

    fn finish(&mut self, period: u64) {
        self.apply(Command::FinishPeriod {
            queue: QUEUE,
            partition: self.partition(),
            period: Some(period),
        });
    }

    fn cursor(&self) -> Option<Offset> {
        self.bench.queue().cursor(self.partition())
    }

    fn start(&self) -> Option<Wall> {
        self.bench.queue().starts().get(&self.partition()).copied()
    }
}

#[test]
fn a_binding_applies_to_what_was_stored_while_it_was_declared() {
    let told = |level| {
        let mut story = Story::at_level(level);
        story.declare(100, vec![earliest("old")]);
        assert_eq!(story.applying(50), ["old"], "it replays");
        story.declare(200, vec![earliest("old"), now("new")]);
        story.declare(300, vec![now("new")]);
        [50, 100, 199, 200, 300, 301].map(|millis| story.applying(millis).join(" "))
    };
    let expected = ["", "old", "old", "old new", "old new", "new"];
    assert_eq!(told(RULES_LEVEL), expected);
    assert_eq!(told(RULES_LEVEL - 1), ["new"; 6]);
}

#[test]
fn a_binding_from_before_the_upgrade_goes_on_after_its_removal() {
    let mut story = Story::at_level(RULES_LEVEL - 1);
    story.declare(100, vec![now("old")]);
    story.desk.reach_level(RULES_LEVEL);
    let revision = story.desk.catalogue.revision();
    story.declare(200, vec![now("old")]);
    assert_eq!(story.desk.catalogue.revision(), revision);
    story.declare(300, Vec::new());
    let applying = [99, 100, 300, 301].map(|millis| story.applying(millis).len());
    assert_eq!(applying, [0, 1, 1, 0]);
    golden("fields/binding_history", &story.desk.catalogue.snapshot());
}

#[test]
fn a_queue_finishes_removed_bindings_before_it_starts_anew() {
    let mut story = Story::new();
    story.declare(100, vec![earliest("old")]);
    story.tell();
    story.move_cursor(7);
    story.finish(0);
    assert_eq!(story.cursor(), Some(at(7)), "the binding is declared");

    // The shard learns of both changes at once.
    story.declare(200, Vec::new());
    story.declare(300, vec![from("new", 150)]);
    story.tell();
    assert_eq!((story.cursor(), story.start()), (Some(at(7)), None));
    assert!(story.bench.queue().has_period_to_finish());

    story.finish(0);
    assert_eq!(
        (story.cursor(), story.start()),
        (Some(at(0)), Some(wall(150)))
    );
    story.move_cursor(3);
    story.finish(0);
    story.tell();
    assert_eq!(story.cursor(), Some(at(3)));
}

#[test]
fn a_finished_binding_does_not_return_with_the_next_configuration() {
    let mut story = Story::new();
    story.declare(100, vec![earliest("old")]);
    story.declare(200, Vec::new());
    story.tell();
    assert_eq!(
        (story.cursor(), story.start()),
        (Some(at(0)), Some(wall(100)))
    );
    story.finish(0);
    story.tell();
    assert_eq!(story.cursor(), None);
    assert!(!story.bench.queue().has_period_to_finish());
}

#[test]
fn the_oldest_removed_binding_ends_beyond_the_limit() {
    let mut story = Story::new();
    let last = REMOVED_BINDINGS_MAX as u64;
    for n in 0..=last {
        story.declare(10 * n, vec![now(&format!("s{n}"))]);
    }
    assert_eq!(story.applying(5), ["s0"]);
    story.declare(10 * last + 10, Vec::new());
    assert!(story.applying(5).is_empty());
    assert_eq!(story.applying(15), ["s1"]);
}

#[test]
fn a_binding_does_not_wait_for_the_start_of_an_earlier_one() {
    let mut story = Story::new();
    story.declare(100, vec![from("later", 900)]);
    story.tell();
    story.declare(200, vec![from("later", 900), earliest("added")]);
    story.tell();
    assert_eq!(story.start(), Some(wall(200)));
    assert_eq!(story.applying(500), ["added"]);
}

#[test]
fn the_start_time_of_an_added_binding_is_ignored_with_a_warning() {
    let mut story = Story::new();
    story.declare(100, vec![earliest("first")]);
    story.desk.now = wall(200);
    let added = vec![from("timed", 900), now("now")];
    story.desk.change_bindings(added, Vec::new());
    assert_eq!(story.applying(150), ["first", "timed"]);
    let topology = story.desk.catalogue.topology();
    let shown = topology.client_bindings(&address(NAME));
    assert_eq!(shown, [earliest("timed"), from("now", 200)]);
    let warnings = topology.warnings(&address(NAME));
    let kinds: Vec<_> = warnings.iter().map(|it| it.kind).collect();
    assert_eq!(kinds, [ProblemKind::StartIgnored]);
    assert_eq!(story.desk.problems(NAME), [], "the queue works");
}

#[test]
fn a_declaration_takes_over_the_bindings_of_clients_that_it_names() {
    let left = |level| {
        let mut story = Story::at_level(level);
        let made = vec![earliest("named"), earliest("other")];
        story.desk.change_bindings(made, Vec::new());
        story.declare(100, vec![earliest("named")]);
        let again = vec![earliest("named")];
        story.desk.change_bindings(again, Vec::new());
        story.declare(200, Vec::new());
        story.applying(300)
    };
    assert_eq!(left(RULES_LEVEL), ["other"]);
    assert_eq!(left(RULES_LEVEL - 1), ["named", "other"]);
}

#[test]
fn a_cluster_remembers_its_last_sixteen_topology_files() {
    let mut desk = Story::new().desk;
    for n in (1..=17).chain([5]) {
        let command = CatalogueCommand::FileApplied { digest: [n; 32] };
        assert_eq!(command.needs().unwrap().level, RULES_LEVEL);
        assert!(desk.apply(command).changed);
    }
    let files = desk.catalogue.topology().files().iter();
    let expected = (2..=17).filter(|n| *n != 5).chain([5]);
    assert!(files.map(|digest| digest[0]).eq(expected));
    golden("fields/topology_files", &desk.catalogue.snapshot());
}
