//! The web page in Debian's Chromium, against three brokers in mode `Enforce`. What the browser
//! does and expects is in `tests/cluster/page`. The module `long` is the long area `page`.

mod browser;
mod long;
mod site;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use millrace_client::{Consumer, ConsumerOptions, Delivery, Settling};
use millrace_test_kit::numbered::number;
use serde_json::json;

use self::browser::Browser;
use self::site::{Site, WORKER, counts_until, publish_numbered};

const QUEUE: &str = "queue/shop/billing";
const DEAD: &str = "queue/shop/billing/dead";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing, namespace: shop}
spec: {}
";
/// The note of the letters that are sent back. It is a part of the other one.
const MENDED: &str = "card declined";
const OTHER: &str = "card declined twice";

/// Three of five letters have the cause that is mended.
fn note(number: u64) -> &'static str {
    if number % 5 < 3 { MENDED } else { OTHER }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_a_thousand_dead_letters_one_cause_is_sent_back_and_arrives_once() -> Result<()> {
    let (mut nodes, site) = Site::start(TOPOLOGY, &[]).await?;
    let mut browser = Browser::start(&site).await?;
    let client = site.client(WORKER)?;
    publish_numbered(&client, QUEUE, 0..1000).await?;
    let mut consumer = client.consumer(QUEUE, ConsumerOptions::default());
    let all_are_dead = counts_until(&client, QUEUE, |it| {
        it.dead_lettered == 1000 && it.dying == 0
    });
    let reject = |delivery: &Delivery, number| delivery.reject(note(number));
    settle_until(&mut consumer, reject, all_are_dead).await?;

    let causes = json!({MENDED: 600, OTHER: 400});
    let story = json!({"queue": "billing", "causes": causes, "mended": MENDED});
    browser.step("sendBack", story).await?;

    // A change of leader may deliver a message again, but not at another offset.
    let mut arrived = BTreeMap::new();
    let accept = |delivery: &Delivery, number| {
        arrived.insert(delivery.offset, number);
        delivery.accept()
    };
    let nothing_is_on_its_way = async {
        counts_until(&client, DEAD, |it| it.ready == 400 && it.dying == 0).await?;
        counts_until(&client, QUEUE, |it| {
            it.ready + it.in_flight + it.delayed == 0
        })
        .await
    };
    settle_until(&mut consumer, accept, nothing_is_on_its_way).await?;
    let mut arrived: Vec<u64> = arrived.into_values().collect();
    arrived.sort_unstable();
    let mended: Vec<u64> = (0..1000).filter(|n| note(*n) == MENDED).collect();
    assert_eq!(arrived, mended);

    let left = json!({"queue": "billing", "causes": {OTHER: 400}});
    browser.step("findCauses", left).await?;
    browser.close().await?;
    nodes.all_run()
}

/// Settles numbered messages until `end` is ready.
async fn settle_until<T>(
    consumer: &mut Consumer,
    mut settle: impl FnMut(&Delivery, u64) -> Settling,
    end: impl Future<Output = Result<T>>,
) -> Result<T> {
    let work = async {
        loop {
            let delivery = consumer.next().await.context("the consumer has ended")??;
            let number = number(&delivery.message.payload).context("a damaged payload")?;
            // A message whose settlement is lost comes again.
            drop(settle(&delivery, number));
        }
    };
    tokio::select! {
        failed = work => failed,
        ended = end => ended,
    }
}
