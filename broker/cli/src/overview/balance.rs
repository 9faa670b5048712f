//! The balances of the overview, as text and as JSON. Pure.

use millrace_proto::v1::{BalanceItem, NamespaceBalance};
use serde_json::{Map, Value, json};

use crate::activity::moment;
use crate::table::{age, table};
use crate::terminal;

/// The whole balance of a single namespace, or a row for each of several.
pub(super) fn text(balances: &[NamespaceBalance]) -> String {
    match balances {
        [] => String::new(),
        [one] => whole(one),
        several => {
            let head = [
                "NAMESPACE",
                "CONFIRMED",
                "ENTERED",
                "HELD",
                "LEFT",
                "LOST",
                "MISSED",
            ];
            let rows: Vec<_> = several.iter().map(sums).collect();
            let mut text = table(&head, &rows);
            text.extend(
                several
                    .iter()
                    .find_map(NamespaceBalance::caveat)
                    .map(|it| it + "\n"),
            );
            text + "With --namespace, the overview shows each cause.\n"
        }
    }
}

pub(super) fn json(balance: &NamespaceBalance) -> Value {
    let total = |it: &BalanceItem| {
        let (first, last) = (moment(it.first), moment(it.last));
        json!({"messages": it.messages, "first": first, "last": last})
    };
    let by_name = |items: &[BalanceItem]| {
        let named = items.iter().map(|it| (it.name.clone(), total(it)));
        named.collect::<Map<_, _>>()
    };
    let held = balance.held.iter();
    let held = held.map(|it| (it.name.clone(), Value::from(it.messages)));
    let objects = balance.objects.iter().map(|it| {
        let mut value = total(it);
        value["object"] = it.object.as_str().into();
        value["cause"] = it.name.as_str().into();
        value
    });
    json!({
        "namespace": balance.namespace,
        "since": moment(balance.since),
        "complete": balance.complete,
        "entered": by_name(&balance.entered),
        "held": held.collect::<Map<_, _>>(),
        "left": by_name(&balance.left),
        "missed": by_name(&balance.missed),
        "objects": objects.collect::<Value>(),
        "unaccounted": balance.unaccounted,
    })
}

fn sums(balance: &NamespaceBalance) -> Vec<String> {
    let numbers = balance.sums().map(|it| it.to_string());
    [balance.namespace.clone()]
        .into_iter()
        .chain(numbers)
        .collect()
}

fn whole(balance: &NamespaceBalance) -> String {
    let ago = |at: Option<_>| at.map_or_else(String::new, |at| format!("{} ago", age(Some(at))));
    let row = |part: &str, it: &BalanceItem| {
        let (messages, words) = (it.messages.to_string(), it.text.clone());
        vec![
            part.to_owned(),
            messages,
            words,
            ago(it.first),
            ago(it.last),
        ]
    };
    let mut rows = Vec::new();
    for (part, item) in balance.rows() {
        rows.push(row(part, item));
        let own = balance.objects_of(item).map(|it| BalanceItem {
            text: format!("  of these at {}", it.object),
            ..it.clone()
        });
        rows.extend(own.map(|it| row("", &it)));
    }
    let [_, entered, held, left, ..] = balance.sums();
    let (namespace, since) = (terminal::inline(&balance.namespace), age(balance.since));
    let mut text = format!(
        "Messages of {namespace} in the last {since}: {entered} entered, {held} held, {left} left\n"
    );
    text.extend(balance.caveat().map(|it| it + "\n"));
    text + &table(&["BALANCE", "MESSAGES", "WHAT", "FIRST", "LAST"], &rows)
}
