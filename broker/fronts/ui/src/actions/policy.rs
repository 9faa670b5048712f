//! Creates, changes and deletes a client's policy, each after a dry run. What the form has no field
//! for stays as it is.

use hyper::StatusCode;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::queue_policy::Target as AppliesTo;
use millrace_proto::v1::queue_rules::Overflow;
use millrace_types::Refusal;

use super::editor::Editable::{Bytes, Choice, Count, Flag, Lasting, Limit, Signed, Text};
use super::editor::{Editor, edit_part};
use super::{Target, spend_ticket, ticket};
use crate::format::{count, counted};
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

const TARGETS: [(i32, &str); 5] = [
    (AppliesTo::Queues as i32, "Queues"),
    (AppliesTo::ClassicQueues as i32, "Classic queues"),
    (AppliesTo::QuorumQueues as i32, "Quorum queues"),
    (AppliesTo::Groups as i32, "Groups"),
    (AppliesTo::Exchanges as i32, "Exchanges"),
];
const UNSET: i32 = -1;
const OVERFLOWS: [(i32, &str); 5] = [
    (UNSET, "Not set"),
    (Overflow::Reject as i32, "Reject"),
    (Overflow::DropOldest as i32, "DropOldest"),
    (Overflow::DeadLetter as i32, "DeadLetter"),
    (Overflow::DeadLetterNewest as i32, "DeadLetterNewest"),
];

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let (fields, _) = edit(&mut opened(visit).await?, &Query::default());
    page(visit, &fields, Ok(html! {}))
}

/// The field `step` is `save` or `delete`, or else the dry run of one of them.
pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let mut policy = opened(visit).await?;
    let (fields, edited) = edit(&mut policy, form);
    let step = form.text("step");
    let (deletes, dry_run) = (
        step.ends_with("delete"),
        !["save", "delete"].contains(&step),
    );
    if let Some(fault) = edited.err().filter(|_| !deletes) {
        return page(visit, &fields, Err(fault));
    }
    let (namespace, name) = (policy.namespace.clone(), policy.name.clone());
    let target = target(&namespace, &name);
    if visit.query.text("name").is_empty() && find(visit, &namespace, &name).await?.is_some() {
        let text = format!("{} exists already, and was not changed.", target.name);
        return page(visit, &fields, Err(Fault::new(StatusCode::CONFLICT, text)));
    }
    if !dry_run {
        spend_ticket(visit, form).await?;
    }
    let (action, title, outcome) = if deletes {
        let request = v1::DeletePolicyRequest {
            namespace,
            name,
            dry_run,
        };
        let deleted = visit.cluster.delete_policy(&visit.caller, request);
        ("delete_policy", "Deleted", deleted.await)
    } else {
        let request = v1::PutPolicyRequest {
            policy: Some(policy),
            dry_run,
        };
        let put = visit.cluster.put_policy(&visit.caller, request);
        ("set_policy", "Saved", put.await)
    };
    if dry_run {
        let button = match deletes {
            true => html! { button.go.bad form="policy" name="step" value="delete" { "Delete" } },
            false => html! { button.go form="policy" name="step" value="save" { "Save" } },
        };
        let planned = outcome.map(|it| forecast(&it, &button));
        return page(visit, &fields, planned.map_err(Fault::from));
    }
    match target.audited(visit, action, outcome) {
        Ok(outcome) => {
            let text = html! {
                p { @if outcome.pending { "It is still on its way to some queues." }
                    @else { "The change is in force." } }
                (skipped(&outcome))
            };
            Ok(target.done(visit, title, text))
        }
        Err(fault) => page(visit, &fields, Err(fault)),
    }
}

fn target(namespace: &str, name: &str) -> Target {
    Target {
        name: format!("policy/{namespace:.63}/{name:.255}"),
        page: Href::to("policies").with("ns", namespace),
    }
}

async fn find(
    visit: &Visit<'_>,
    namespace: &str,
    name: &str,
) -> Result<Option<v1::QueuePolicy>, Refusal> {
    let all = visit
        .cluster
        .policies(Some(visit.caller.clone()), namespace);
    let mut all = all.await?.into_iter();
    Ok(all.find(|it| it.namespace == namespace && it.name == name))
}

/// The policy that the query names, or a new one.
async fn opened(visit: &Visit<'_>) -> Result<v1::QueuePolicy, Fault> {
    let (namespace, name) = (visit.query.text("ns"), visit.query.text("name"));
    if name.is_empty() {
        return Ok(v1::QueuePolicy {
            namespace: namespace.to_owned(),
            ..v1::QueuePolicy::default()
        });
    }
    match find(visit, namespace, name).await? {
        Some(policy) if policy.declared_by() == v1::DeclaredBy::Client => Ok(policy),
        Some(policy) => {
            let text = format!(
                "A {} declares this policy: change it there.",
                policy.owner_text()
            );
            Err(Fault::new(StatusCode::CONFLICT, text))
        }
        None => Err(Fault::new(
            StatusCode::NOT_FOUND,
            "There is no such policy that you may see.",
        )),
    }
}

fn edit(policy: &mut v1::QueuePolicy, form: &Query) -> (Html, Result<(), Fault>) {
    let mut editor = Editor::new(form);
    if policy.name.is_empty() {
        editor.field("namespace", "Namespace", Text(&mut policy.namespace));
        editor.field("name", "Name", Text(&mut policy.name));
    }
    editor.field(
        "pattern",
        "Pattern, such as ^orders-",
        Text(&mut policy.pattern),
    );
    editor.field("priority", "Priority", Signed(&mut policy.priority));
    if policy.amqp_types.is_empty() {
        editor.field(
            "applyTo",
            "Applies to",
            Choice(&mut policy.apply_to, &TARGETS),
        );
    }
    let head = editor.group();
    edit_part(&mut policy.defaults, |it| {
        limits(&mut editor, "defaults", it);
        fates(&mut editor, it);
    });
    let defaults = editor.group();
    edit_part(&mut policy.ceilings, |it| {
        limits(&mut editor, "ceilings", it)
    });
    let ceilings = editor.group();
    edit_part(&mut policy.alerts, |it| {
        editor.field(
            "alerts.oldest",
            "A message waits longer than",
            Lasting(&mut it.oldest),
        );
        editor.field(
            "alerts.backlog",
            "More messages wait than",
            Count(&mut it.backlog),
        );
    });
    let alerts = editor.group();
    let fields = html! {
        (head)
        fieldset { legend { "Defaults, for what a client has not set" } (defaults) }
        fieldset { legend { "Ceilings, whatever a client sets" } (ceilings) }
        fieldset { legend { "Alerts" } (alerts) }
    };
    (fields, editor.finish())
}

fn limits(editor: &mut Editor<'_>, part: &str, it: &mut v1::PolicySettings) {
    for (name, label, value) in [
        (
            "maxMessages",
            "Messages at most",
            Count(&mut it.max_messages),
        ),
        (
            "maxBytes",
            "Size at most, such as 1Gi",
            Bytes(&mut it.max_bytes),
        ),
        ("expiry", "Expiry, such as 24h", Lasting(&mut it.ttl)),
        (
            "maxDeliveries",
            "Deliveries, or unlimited",
            Limit(&mut it.max_deliveries),
        ),
        (
            "consumerTimeout",
            "Consumer timeout",
            Lasting(&mut it.consumer_timeout),
        ),
        (
            "unusedTTL",
            "Delete a queue unused for",
            Lasting(&mut it.unused_ttl),
        ),
    ] {
        editor.field(&format!("{part}.{name}"), label, value);
    }
}

/// What becomes of messages beyond the limits.
fn fates(editor: &mut Editor<'_>, it: &mut v1::PolicySettings) {
    let mut overflow = it.overflow.unwrap_or(UNSET);
    editor.field("overflow", "When full", Choice(&mut overflow, &OVERFLOWS));
    it.overflow = (overflow != UNSET).then_some(overflow);
    editor.field(
        "buryExpired",
        "Dead-letter what expires",
        Flag(&mut it.bury_expired),
    );
    edit_part(&mut it.dead_letter, |dead| {
        let before = format!("{}{}", dead.queue, dead.topic);
        let mut address = before.clone();
        editor.field(
            "deadLetter",
            "Dead letters to, as queue/NS/NAME",
            Text(&mut address),
        );
        if address != before {
            (dead.drop, dead.by_subject) = (false, false);
            match address.starts_with("topic/") {
                true => (dead.queue, dead.topic) = (String::new(), address),
                false => (dead.queue, dead.topic, dead.subject) = (address, String::new(), None),
            }
        }
    });
}

fn forecast(outcome: &v1::PolicyOutcome, button: &Html) -> Html {
    let total = outcome.total.clone().unwrap_or_default();
    let row = |name: &str, it: &v1::PolicyImpact| {
        let counts = [
            it.messages,
            it.dropped,
            it.dead_lettered,
            it.deleted_if_unused,
        ];
        html! { tr { td.wrap { (Plain(name)) } @for number in counts { td { (count(number)) } } } }
    };
    let columns = [
        "Queue",
        "Messages",
        "Dropped",
        "Dead-lettered",
        "Deleted if unused",
    ];
    html! {
        section id="forecast" tabindex="0" {
            header { h2 { "Dry run: " (counted(outcome.changed_queues, "queue")) " would change" } }
            table {
                thead { tr { @for column in columns { th { (column) } } } }
                tbody { (row("All", &total)) @for it in &outcome.queues { (row(&it.address, it)) } }
            }
            div.plan {
                div.grow {
                    @if outcome.uncounted_queues > 0 {
                        p { "Without an answer: " (counted(outcome.uncounted_queues, "queue")) "." }
                    }
                    (skipped(outcome))
                }
                (button)
            }
        }
    }
}

fn skipped(outcome: &v1::PolicyOutcome) -> Html {
    html! { @for what in &outcome.skipped { p { "The policy " (Plain(what)) "." } } }
}

/// `outcome` is the dry run, which stands above the form.
fn page(visit: &Visit<'_>, fields: &Html, outcome: Result<Html, Fault>) -> Result<Reply, Fault> {
    let (name, ticket) = (visit.query.text("name"), ticket(visit)?);
    let target = target(visit.query.text("ns"), name);
    let action = Href::to("policy").keeping(&visit.query);
    // Enter presses the form's first button, so "Save" comes later, and the style moves it up.
    let content = html! {
        div.stack {
            section { form id="policy" method="post" action=(action) {
                (ticket)
                (fields)
                div.plan {
                    p.grow { "A dry run tells how many stored messages the change would drop." }
                    (target.cancel())
                    button.go name="step" value="try" { "Dry run" }
                    @if !name.is_empty() {
                        button.bad name="step" value="try-delete" { "Delete…" }
                    }
                }
            } }
            @if let Ok(forecast) = &outcome { (forecast) }
        }
    };
    let title = if name.is_empty() {
        "New policy"
    } else {
        "Edit the policy"
    };
    Ok(target.page(visit, title, outcome.as_ref().err(), content))
}
