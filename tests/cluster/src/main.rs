//! The program behind `cargo xtask cluster`: kills a broker under load, or disturbs the nodes of a
//! cluster, and checks that no acknowledged message was lost.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Parser;
use millrace_cluster_tests::fault::Fault;
use millrace_cluster_tests::{node_rounds, rounds};
use millrace_test_kit::ledger::Verdict;

/// Disturbs brokers at random moments under load, and checks a ledger at the end.
#[derive(Parser)]
struct Args {
    /// Number of nodes: a single one is killed and restarted
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// With several nodes: the kinds of faults
    #[arg(long, value_delimiter = ',', default_value = "kill,pause,cut")]
    faults: Vec<Fault>,
    /// Hit only the leader, instead of leaders and followers in turn
    #[arg(long)]
    leader: bool,
    /// Number of faults
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// Seed that repeats the choices of a run; by default a new one, which is printed
    #[arg(long)]
    seed: Option<u64>,
    /// With several nodes: another binary. All nodes begin with it, and are upgraded one by one
    /// under load
    #[arg(long)]
    other: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let seed = args.seed.unwrap_or(u64::from(now.subsec_nanos()));
    let Args { rounds, nodes, .. } = args;
    println!("crash run: --nodes {nodes} --rounds {rounds} --seed {seed}");
    let runtime = tokio::runtime::Runtime::new()?;
    let is_good = if nodes > 1 {
        let options = node_rounds::ClusterOptions {
            nodes,
            rounds,
            faults: args.faults,
            whom: if args.leader {
                node_rounds::Whom::Leader
            } else {
                node_rounds::Whom::InTurn
            },
            seed,
            other: args.other,
        };
        let outcome = runtime.block_on(node_rounds::run(options))?;
        for (fault, waits) in &outcome.waits {
            println!(
                "{fault} of a leader: a publisher waited: {}",
                waits.published.line()
            );
            println!(
                "{fault} of a leader: a consumer waited: {}",
                waits.consumed.line()
            );
        }
        match &outcome.history {
            Ok(said) => println!("{said}"),
            Err(error) => println!("{error:#}"),
        }
        print_verdict(&outcome.verdict) && outcome.history.is_ok()
    } else {
        print_verdict(&runtime.block_on(rounds::run(rounds::Options { rounds, seed }))?)
    };
    let failed = u32::from(!is_good);
    println!("cases: {} passed, {failed} failed, 0 skipped", 1 - failed);
    Ok(ExitCode::from(u8::from(failed > 0)))
}

/// Prints the result. Returns whether there are no violations.
fn print_verdict(verdict: &Verdict) -> bool {
    println!("{}", verdict.details());
    println!("{}", verdict.line());
    verdict.is_good()
}
