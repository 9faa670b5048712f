//! Tests what the cluster API promises to every protocol, through a small front: calls reach the
//! leader, and consumers continue when the leader changes.

use futures::future::join_all;
use millrace_proto::v1;
use millrace_server::config::{Config, ListenerConfig};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::elsewhere::{QUEUE, TOPIC, declared, founders, lead, leader, routing};
use crate::line_front;
use crate::support::*;

/// Gives a node the small front, and a listener for it.
pub(crate) fn with_lines(config: &mut Config) {
    config.fronts.push(line_front::MOUNT);
    config
        .listeners
        .push(ListenerConfig::local(&line_front::LINE));
}

async fn three() -> Vec<Node> {
    declared(founders(with_lines).await).await
}

/// A client of the small protocol.
pub(crate) struct Client {
    answers: Lines<BufReader<OwnedReadHalf>>,
    pub(crate) commands: OwnedWriteHalf,
}

impl Client {
    pub(crate) async fn of(node: &Node) -> Self {
        let address = node.running().addresses().listeners["line"];
        Self::over(TcpStream::connect(address).await.unwrap())
    }

    pub(crate) fn over(socket: TcpStream) -> Self {
        let (answers, commands) = socket.into_split();
        let answers = BufReader::new(answers).lines();
        Self { answers, commands }
    }

    /// Sends a command, and returns the answer.
    pub(crate) async fn ask(&mut self, line: &str) -> String {
        self.say(line).await;
        self.hear().await
    }

    /// Waits until the node has closed the connection without another line.
    pub(crate) async fn assert_closed(&mut self) {
        let line = within(self.answers.next_line()).await;
        assert!(!matches!(line, Ok(Some(_))), "{line:?}");
    }

    pub(crate) async fn say(&mut self, line: &str) {
        let line = format!("{line}\n");
        self.commands.write_all(line.as_bytes()).await.unwrap();
    }

    pub(crate) async fn hear(&mut self) -> String {
        let line = within(self.answers.next_line()).await.unwrap();
        line.expect("the front has hung up")
    }

    /// The text of the next message.
    async fn message(&mut self) -> String {
        let line = self.hear().await;
        let text = line.strip_prefix("MSG ").map(str::to_owned);
        text.unwrap_or_else(|| panic!("it is no message: {line}"))
    }

    /// Publishes until the message is acknowledged.
    async fn publish(&mut self, address: &str, text: &str) {
        let mut refused = Vec::new();
        for _ in 0..10 {
            self.say(&format!("PUB {address} {text}")).await;
            match self.hear().await {
                answer if answer == "OK" => return,
                answer => refused.push(answer),
            }
        }
        panic!("{text} is not taken: {refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_goes_on_while_the_lead_moves_and_nothing_is_lost() {
    let mut nodes = three().await;
    let first = leader(&nodes, QUEUE).await;
    let (own, third) = ((first + 1) % 3, (first + 2) % 3);
    let mut consumer = Client::of(&nodes[own]).await;
    consumer.say(&format!("TAKE {QUEUE}")).await;
    let mut publisher = Client::of(&nodes[own]).await;
    let mut taken = Vec::new();
    // The leadership moves between two other nodes, then to the front's own node, and away from it.
    for (round, next) in [third, own, first].into_iter().enumerate() {
        let texts = |half| (0..10).map(move |n| format!("{round}.{half}.{n}"));
        for text in texts("before") {
            publisher.publish(QUEUE, &text).await;
        }
        let publishing = async {
            for text in texts("meanwhile") {
                publisher.publish(QUEUE, &text).await;
            }
        };
        tokio::join!(lead(&nodes, next), publishing);
        for _ in 0..20 {
            taken.push(consumer.message().await);
        }
    }
    publisher.publish(QUEUE, "last").await;
    taken.push(consumer.message().await);
    assert_eq!(taken.last().unwrap(), "last");
    let distinct: std::collections::BTreeSet<&String> = taken.iter().collect();
    assert_eq!(
        distinct.len(),
        61,
        "each message comes, and once: {taken:?}"
    );
    eventually("all is settled", || async {
        let address = QUEUE.to_owned();
        let described = nodes[own].admin().await;
        let described = { described }
            .describe(v1::DescribeRequest { address })
            .await;
        let summary = described.unwrap().into_inner().summary.unwrap();
        matches!(summary.stats, Some(v1::summary::Stats::Queue(stats))
            if stats.ready + stats.in_flight + stats.delayed == 0 && stats.consumers == 1)
    })
    .await;
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_written_and_read_through_any_node() {
    let mut nodes = three().await;
    for node in &nodes {
        let mut client = Client::of(node).await;
        client
            .publish(TOPIC, &format!("by {}", routing(node).await.node_id))
            .await;
    }
    for node in &nodes {
        let mut client = Client::of(node).await;
        client.say(&format!("READ {TOPIC}")).await;
        for writer in &nodes {
            let text = format!("MSG by {}", routing(writer).await.node_id);
            assert_eq!(client.hear().await, text);
        }
        assert_eq!(client.hear().await, "END");
        client.say("PUB nowhere x").await;
        assert!(
            client
                .hear()
                .await
                .starts_with("ERR INVALID_ARGUMENT: address")
        );
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
