//! What users may put into messages and names, and how people work with the page.

use anyhow::{Context as _, Result};
use millrace_client::{Client, ConsumerOptions, Message, PublisherOptions, text_header};
use serde_json::json;

use super::traffic::kafka_member;
use super::{Failures, topology};
use crate::page::browser::Browser;
use crate::page::site::{MANAGER, Site, WORKER, counts_until, publish_numbered};

/// Leaves attributes, HTML and SVG, and makes elements. `content.yaml` has it as a name.
const MARKUP: &str = r#"'"></text></svg><img src=x onerror=alert(1) class=planted>&amp;"#;
const SAMPLES: &str = "queue/shop/samples";
const REJECTS: &str = "queue/shop/rejects";
const HUGE_BYTES: usize = 3 << 20;

fn marked(field: &str) -> String {
    format!("{field}{MARKUP}")
}

fn message_with_markup() -> Message {
    Message {
        payload: format!(
            "{}<script class=planted>alert(1)</script>",
            marked("payload")
        )
        .into(),
        key: marked("key"),
        subject: marked("subject"),
        content_type: "text/html".to_owned(),
        correlation_id: marked("correlation"),
        headers: vec![text_header(marked("header"), marked("value"))],
        ..Message::default()
    }
}

/// Publishes the samples in the order that `content.js` expects.
async fn publish_samples(client: &Client) -> Result<()> {
    let plain = |payload: Vec<u8>| Message {
        payload: payload.into(),
        ..Message::default()
    };
    let samples = [
        message_with_markup(),
        plain(json!({marked("name"): marked("text")}).to_string().into()),
        plain((0..=u8::MAX).cycle().take(100_000).collect()),
        plain((b'a'..=b'z').cycle().take(HUGE_BYTES).collect()),
    ];
    let publisher = client.publisher(SAMPLES, PublisherOptions::default());
    for sample in samples {
        publisher.publish(sample).await?;
    }
    let odd_queue = format!("queue/shop/{}", marked("queue").replace('/', "%2F"));
    for address in [REJECTS, "topic/shop/events", &odd_queue] {
        let publisher = client.publisher(address, PublisherOptions::default());
        publisher.publish(message_with_markup()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn markup_stays_text_and_looking_takes_no_message() -> Result<()> {
    let (mut nodes, site) = Site::start(&topology(&["content"])?, &[]).await?;
    let mut browser = Browser::start(&site).await?;
    let client = site.client(WORKER)?;
    let _member = kafka_member(&site, "events", &marked("group"), &marked("client")).await?;
    publish_samples(&client).await?;
    let options = ConsumerOptions {
        name: marked("consumer"),
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer(REJECTS, options);
    let delivery = consumer.next().await.context("the consumer has ended")??;
    delivery.reject(marked("note")).await?;
    counts_until(&client, REJECTS, |it| it.dead_lettered == 1).await?;

    let mut failures = Failures::default();
    failures.note(browser.step("markupStaysText", json!(MARKUP)).await);
    failures.note(browser.step("payloadsAreCut", json!(HUGE_BYTES)).await);

    for (address, count) in [(SAMPLES, 4), ("queue/shop/rejects/dead", 1)] {
        let (messages, _) = client.peek(address, 0, 10).await?;
        let deliveries: Vec<u32> = messages.iter().map(|it| it.acquired).collect();
        assert_eq!(deliveries, vec![0; count], "{address}");
    }
    browser.close().await?;
    nodes.all_run()?;
    failures.none()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_works_by_keyboard_and_behind_a_proxy_and_refuses_bad_input() -> Result<()> {
    let (mut nodes, site) = Site::start(&topology(&["usage"])?, &[]).await?;
    let mut browser = Browser::start(&site).await?;
    let manager = site.client(MANAGER)?;
    for (address, count) in [
        ("queue/shop/billing", 30),
        ("topic/shop/orders", 30),
        ("queue/finance/salaries", 777),
    ] {
        publish_numbered(&manager, address, 0..count).await?;
    }
    let mut failures = Failures::default();
    for step in [
        "keyboard",
        "refreshKeepsWork",
        "behindAProxy",
        "badInput",
        "foreignRequests",
        "namespacesStayApart",
        "actions",
    ] {
        failures.note(browser.step(step, json!(null)).await);
    }
    browser.close().await?;
    nodes.all_run()?;
    failures.none()
}
