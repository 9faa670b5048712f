//! A broker returns with the only replica of a shard, which has begun empty on another broker.

use anyhow::Result;
use millrace_client::{Client, ClientOptions};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;

use crate::given::{self, SOON, assert_has};

const QUEUE: &str = "queue/default/scratch";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: scratch}
spec: {replication: 1}
";

#[derive(Clone, Copy)]
enum Absence {
    Killed,
    Frozen,
}

async fn confirms_only_what_stays(absence: Absence) -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[["--shards", "2"]]).await?;
    nodes.start_all().await?;
    given::publish(&nodes.client(0)?, QUEUE, "lost").await?;
    let (shard, lost) = (nodes.shard_of(QUEUE).await?, nodes.leader_of(QUEUE).await?);
    let other = (lost + 1) % 3;
    let id_of = async |node| {
        let own = nodes.broker(node)?.control("")?.identify().await?;
        anyhow::Ok(format!("{:016x}", own.node_id))
    };
    let (lost_id, other_id) = (id_of(lost).await?, id_of(other).await?);
    let through_lost = Client::connect(ClientOptions::new(nodes.broker(lost)?.url()).no_direct())?;
    let port = nodes.broker(other)?.addresses().control;
    let empty = format!("recover --from {other_id} --empty-shard {shard}");
    let refused = given::order(port, &empty).await.err();
    assert_has(&format!("{refused:?}"), "is not lost");

    match absence {
        Absence::Killed => nodes.kill(lost),
        Absence::Frozen => nodes.pause(lost)?,
    }
    let cordon = format!("cordon {lost_id}");
    until("the cordon", SOON, async || {
        Ok(given::order(port, &cordon).await.ok())
    })
    .await?;
    assert_has(&given::order(port, &empty).await?, "begins empty");

    let returning = async {
        let launch = match absence {
            Absence::Killed => Some(nodes.launch(lost)?),
            Absence::Frozen => {
                nodes.resume(lost)?;
                until("the cordoned broker sends clients away", SOON, async || {
                    let log = nodes.broker(lost)?.log();
                    Ok(log.contains("sends its clients away").then_some(()))
                })
                .await?;
                None
            }
        };
        given::order(port, &format!("uncordon {lost_id}")).await?;
        anyhow::Ok(launch)
    };
    let (offset, launch) = tokio::join!(given::publish(&through_lost, QUEUE, "new"), returning);
    let (offset, _launch) = (offset?, launch?);

    assert!(offset > 1 << 40, "the lost replica has confirmed {offset}");
    let taken = given::take(&nodes.client(other)?, QUEUE).await?;
    assert_eq!(taken.offset, offset);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_restarts_with_a_lost_replica_confirms_only_what_stays() -> Result<()> {
    confirms_only_what_stays(Absence::Killed).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_wakes_up_with_a_lost_replica_confirms_only_what_stays() -> Result<()> {
    confirms_only_what_stays(Absence::Frozen).await
}
