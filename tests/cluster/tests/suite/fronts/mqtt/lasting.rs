//! QoS 2 between two lasting sessions, while each node is killed in turn and one stops gracefully.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use millrace_test_kit::fronts::Service;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;
use serde_json::json;

use super::client::{Client, LIMIT, Library, Session, UNKNOWN};

const BATCH: usize = 10;
/// The publisher waits while it is this far ahead. An inbox drops messages only far beyond it.
const AHEAD_MAX: usize = 20 * BATCH;

/// What the two clients have seen. Messages are numbered from 0.
#[derive(Default)]
struct Traffic {
    acknowledged: RefCell<BTreeSet<usize>>,
    arrived: RefCell<Vec<usize>>,
    is_disturbed: Cell<bool>,
    is_published: Cell<bool>,
}

pub(crate) async fn gets_each_message_once_while_nodes_die<L: Library>() -> Result<()> {
    let mut nodes = Nodes::new(3, "", &[]).await?;
    let addresses = [ports::free()?, ports::free()?, ports::free()?];
    for (node, address) in addresses.into_iter().enumerate() {
        super::listen(nodes.disk(node), address);
    }
    nodes.start_all().await?;
    nodes.whole().await?;
    let service = Service::start(addresses.into()).await?;
    let connect = || Client::<L>::connect(service.address(), Session::Lasting, None);
    let (mut subscriber, publisher) = (connect().await?, connect().await?);
    assert_eq!((subscriber.connack, publisher.connack), (0, 0));
    assert_eq!(subscriber.subscribe("meters/+", 2).await?, 2);

    let traffic = Traffic::default();
    traffic.is_disturbed.set(true);
    let disturb = async {
        for node in 0..nodes.len() {
            traffic.goes_on().await?;
            nodes.kill(node);
            println!("node {node} is killed");
            traffic.goes_on().await?;
            nodes.start(node).await?;
            nodes.whole().await?;
        }
        // The clients have left the node that was killed last, so this is likely to hit one.
        nodes.stop(0).await?;
        traffic.goes_on().await?;
        traffic.is_disturbed.set(false);
        Ok(())
    };
    tokio::try_join!(
        disturb,
        traffic.publish(publisher),
        traffic.receive(subscriber)
    )?;

    let arrived: BTreeSet<usize> = traffic.arrived.take().into_iter().collect();
    let acknowledged = traffic.acknowledged.take();
    let lost: Vec<_> = acknowledged.difference(&arrived).collect();
    ensure!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    println!("{} messages have arrived", arrived.len());
    Ok(())
}

impl Traffic {
    /// Waits until messages arrive that were published after now.
    async fn goes_on(&self) -> Result<()> {
        let wanted = self.acknowledged.borrow().last().unwrap_or(&0) + 3 * BATCH;
        until("messages to arrive", LIMIT, async || {
            Ok((self.arrived.borrow().last() >= Some(&wanted)).then_some(()))
        })
        .await
    }

    async fn publish(&self, mut publisher: Client<impl Library>) -> Result<()> {
        let message = |number: usize| {
            let properties = json!({"unit": "Wh"});
            json!({"topic": "meters/7", "body": number.to_string(), "properties": properties})
        };
        let mut next = 0;
        while self.is_disturbed.get() {
            let batch: Vec<_> = (next..next + BATCH).map(message).collect();
            for code in publisher.publish(&batch, 2).await? {
                // A repetition by the test would be another message.
                ensure!(matches!(code, 0 | UNKNOWN), "message {next} gets {code:#x}");
                self.acknowledged
                    .borrow_mut()
                    .extend((code == 0).then_some(next));
                next += 1;
            }
            until("the subscriber to keep up", LIMIT, async || {
                let ahead = self.acknowledged.borrow().len();
                Ok((ahead < self.arrived.borrow().len() + AHEAD_MAX).then_some(()))
            })
            .await?;
        }
        self.is_published.set(true);
        Ok(())
    }

    /// Fails at a message that comes twice, or out of order.
    async fn receive(&self, mut subscriber: Client<impl Library>) -> Result<()> {
        let mut take = async || {
            for body in subscriber.take().await? {
                let (number, mut arrived) = (body.parse()?, self.arrived.borrow_mut());
                let last = arrived.last();
                ensure!(last < Some(&number), "{number} arrives after {last:?}");
                arrived.push(number);
            }
            Ok(())
        };
        while !self.is_published.get() {
            take().await?;
        }
        until("the last message", LIMIT, async || {
            take().await?;
            let is_whole = self.arrived.borrow().last() >= self.acknowledged.borrow().last();
            Ok(is_whole.then_some(()))
        })
        .await
    }
}
