//! Decides the headline of the overview, and the findings below it.

use std::cmp::Reverse;

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::Address;

use super::advice::drop_policy;
use super::backups::Trouble;
use super::brokers::broker_name;
use super::parts::{Tone, kind, letters_tab};
use crate::format::{bytes, count, counted};
use crate::links::{self, Href};
use crate::text::Short;

/// Findings that have a box. The headline counts the others too.
const SHOWN_MAX: usize = 3;

const NUMBERS: [&str; 8] = [
    "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine",
];

/// Everything that needs a look.
pub(super) struct Findings {
    /// The worst first.
    listed: Vec<Finding>,
    /// Number of the queues and groups that need a look and are not in `listed`.
    unlisted: u64,
}

struct Finding {
    tone: Tone,
    title: String,
    text: String,
    href: Href,
    link: &'static str,
    /// For a loss without a page of its own: the YAML that declares it as intended.
    policy: String,
}

impl Findings {
    /// `cause` is a sentence about the first queue with dead letters.
    pub(super) fn of(
        all: &v1::OverviewResponse,
        brokers: &[v1::BrokerState],
        mut cause: Option<String>,
    ) -> Self {
        let of_object = |object: &v1::Summary| {
            let address: Address = object.address.parse().ok()?;
            let href = links::object(&address);
            of_verdict(object.activity.as_ref(), address.name(), href)
        };
        let queues = all.queues.iter().filter_map(of_object);
        let groups = all.groups.iter().filter_map(|group| {
            let href = links::group(&group.namespace, &group.name);
            let name = format!("the group {}", group.name);
            of_verdict(group.activity.as_ref(), &name, href)
        });
        let objects: Vec<Finding> = queues.chain(groups).collect();
        let troubled = all.verdicts.iter().filter(|it| is_finding(it.kind()));
        let troubled: u64 = troubled.map(|it| it.queues + it.groups).sum();
        let unlisted = troubled.saturating_sub(objects.len() as u64);
        let mut listed: Vec<Finding> = of_cluster(all).into_iter().collect();
        listed.extend(brokers.iter().filter_map(of_disk));
        listed.extend(of_shortages(all, brokers));
        listed.extend(of_copies(all));
        listed.extend(of_restore(all));
        listed.extend(of_access(all));
        listed.extend(of_deleted_queues(all));
        listed.extend(all.stalled_outboxes.iter().map(of_outbox));
        listed.extend(all.links.iter().filter_map(of_link));
        listed.extend(all.topics.iter().filter_map(of_object));
        listed.extend(objects);
        listed.extend(all.backups.iter().flat_map(of_backups));
        for queue in &all.dead_letters {
            listed.extend(of_dead_letters(queue, cause.take()));
        }
        listed.sort_by_key(|it| Reverse(it.tone));
        Self { listed, unlisted }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.total() == 0
    }

    fn total(&self) -> u64 {
        self.listed.len() as u64 + self.unlisted
    }

    /// `namespace` is empty if the overview is of all.
    pub(super) fn headline(&self, all: &v1::OverviewResponse, namespace: &str) -> String {
        if lacks_majority(all) {
            return "The cluster has no majority".to_owned();
        }
        if all.held {
            return "The cluster is held".to_owned();
        }
        let is_unknown = |it: &v1::VerdictCount| {
            matches!(it.kind(), Kind::Unspecified | Kind::NoLeader) && it.queues + it.groups > 0
        };
        let headline = match self.total() {
            0 if all.verdicts.iter().any(is_unknown) => "Not all is known yet".to_owned(),
            0 if all.filtered && all.queue_count + all.topic_count == 0 => {
                "You see no queue or topic: others need the permission to browse".to_owned()
            }
            0 if all.filtered => "All that you may browse is well".to_owned(),
            0 => "All is well".to_owned(),
            1 => "One thing needs a look".to_owned(),
            total => {
                let index = usize::try_from(total - 2).ok();
                let word = index.and_then(|it| NUMBERS.get(it));
                let number = word.map_or_else(|| count(total), |it| (*it).to_owned());
                format!("{number} things need a look")
            }
        };
        match (namespace, all.filtered && !self.is_empty()) {
            ("", false) => headline,
            ("", true) => format!("{headline} in what you may browse"),
            (_, false) => format!("{headline} in {namespace}"),
            (_, true) => format!("{headline} in what you may browse of {namespace}"),
        }
    }

    pub(super) fn boxes(&self, namespace: &str) -> Html {
        let (shown, further) = self.listed.split_at(self.listed.len().min(SHOWN_MAX));
        let others = self.total() - shown.len() as u64;
        let list = |page: &'static str| Href::to(page).with("ns", namespace);
        html! {
            @if !shown.is_empty() {
                div id="findings" class="three" {
                    @for finding in shown {
                        section class={ "why " (finding.tone.class()) } {
                            h2.is { (Short(&finding.title, 90)) }
                            p { (Short(&finding.text, 400)) }
                            (drop_policy(&finding.policy))
                            a href=(finding.href) { (finding.link) " →" }
                        }
                    }
                }
            }
            @if others > 0 {
                p id="others" class="others" {
                    "And " (count(others)) " more: "
                    @for finding in further {
                        a href=(finding.href) { (Short(&finding.title, 90)) } ". "
                    }
                    "See the "
                    a href=(list("queues").with("verdict", "attention")) { "queues" } ", "
                    a href=(list("groups").with("verdict", "attention")) { "groups" } " and "
                    a href=(list("dead-letters")) { "dead letters" } "."
                }
            }
        }
    }
}

fn lacks_majority(all: &v1::OverviewResponse) -> bool {
    all.brokers_serving * 2 <= all.brokers && !all.silent_shards.is_empty()
}

/// Objects without a leader are one finding together, that of their shards.
fn is_finding(kind: Kind) -> bool {
    Tone::of(kind).is_alarming() && kind != Kind::NoLeader
}

fn of_verdict(activity: Option<&v1::Activity>, name: &str, href: Href) -> Option<Finding> {
    let kind = Some(kind(activity)).filter(|it| is_finding(*it))?;
    let title = match kind {
        Kind::Missed => format!("{name} has missed messages"),
        Kind::Dropping => format!("{name} has dropped messages"),
        Kind::Full => format!("{name} is full"),
        Kind::BindingStalled => format!("A route of {name} is stalled"),
        Kind::NobodyConsumes => format!("Nobody consumes {name}"),
        Kind::ConsumersStuck => format!("The consumers of {name} are stuck"),
        Kind::WaitsForTransaction => format!("{name} waits for a transaction"),
        Kind::Failing => format!("Deliveries of {name} fail"),
        Kind::FallsBehind => format!("{name} falls behind"),
        Kind::Rebalancing => format!("{name} keeps rebalancing"),
        other => format!("{name}: {}", other.words()),
    };
    Some(Finding {
        tone: Tone::of(kind),
        title: match title.strip_prefix("the group ") {
            Some(rest) => format!("The group {rest}"),
            None => title.clone(),
        },
        text: activity?.verdict.as_ref()?.evidence.clone(),
        href,
        link: "See why",
        policy: String::new(),
    })
}

fn of_dead_letters(queue: &v1::Summary, cause: Option<String>) -> Option<Finding> {
    let recent = queue.activity.as_ref()?.recent_dead_letters;
    let address: Address = queue.address.parse().ok()?;
    (recent > 0).then(|| Finding {
        tone: Tone::Warning,
        title: format!(
            "{} in {}",
            counted(recent, "new dead letter"),
            address.name()
        ),
        text: cause.unwrap_or_else(|| "They were dead-lettered within the last hour.".to_owned()),
        href: links::tab(&address, letters_tab(queue)),
        link: "Look at them",
        policy: String::new(),
    })
}

fn of_deleted_queues(all: &v1::OverviewResponse) -> Option<Finding> {
    let lost = all.deletion_losses.iter().map(|it| it.messages).sum();
    Some(Finding {
        tone: Tone::Bad,
        title: format!(
            "Deleted or missing queues have lost {}",
            counted(lost, "message")
        ),
        text: all.deletion_evidence()?,
        href: Href::to("queues"),
        link: "See the remaining queues",
        policy: all.deletion_policy().unwrap_or_default(),
    })
}

fn of_outbox(outbox: &v1::DeletedOutbox) -> Finding {
    Finding {
        tone: Tone::Bad,
        title: format!("Dead letters of {} are stalled", outbox.address),
        text: outbox.evidence(),
        href: Href::to("queues"),
        link: "See the remaining queues",
        policy: String::new(),
    }
}

/// Findings for full disks and quotas. Leaves out the disks if `brokers` names them one by one.
fn of_shortages(all: &v1::OverviewResponse, brokers: &[v1::BrokerState]) -> Vec<Finding> {
    let disks = all.disk_evidence().filter(|_| brokers.is_empty());
    let both = [
        ("A disk is full", disks),
        ("A quota is used up", all.quota_evidence()),
    ];
    let finding = |(title, text): (&str, Option<String>)| {
        Some(Finding {
            tone: Tone::Bad,
            title: title.to_owned(),
            text: text?,
            href: Href::to("queues").with("sort", "backlog"),
            link: "See the largest backlogs",
            policy: String::new(),
        })
    };
    both.into_iter().filter_map(finding).collect()
}

fn of_copies(all: &v1::OverviewResponse) -> Option<Finding> {
    Some(Finding {
        tone: Tone::Warning,
        title: "A replica cannot catch up".to_owned(),
        text: all.copy_evidence()?,
        href: Href::to("brokers"),
        link: "See the shards",
        policy: String::new(),
    })
}

fn of_restore(all: &v1::OverviewResponse) -> Option<Finding> {
    Some(Finding {
        tone: Tone::Warning,
        title: "The restore is not finished".to_owned(),
        text: all.restore_evidence()?,
        href: Href::to("queues").with("verdict", "Paused"),
        link: "See the queues",
        policy: String::new(),
    })
}

fn of_link(link: &v1::LinkStatus) -> Option<Finding> {
    Some(Finding {
        tone: Tone::Bad,
        title: format!("The link {} does not copy everything", link.name()),
        text: link.trouble()?,
        href: Href::to("links"),
        link: "See the links",
        policy: String::new(),
    })
}

fn of_access(all: &v1::OverviewResponse) -> Option<Finding> {
    let (invalid, brokers) = (all.invalid_access_files, all.brokers);
    (invalid > 0).then(|| Finding {
        tone: Tone::Bad,
        title: "The access file has an error".to_owned(),
        text: format!(
            "A revocation may not have taken effect on {invalid} of {brokers} brokers. Their logs \
             name the error."
        ),
        href: Href::to("brokers"),
        link: "See the brokers",
        policy: String::new(),
    })
}

fn of_cluster(all: &v1::OverviewResponse) -> Option<Finding> {
    let missing = all.brokers.saturating_sub(all.brokers_serving);
    let (tone, title, text) = if all.silent_shards.is_empty() {
        let title = match missing {
            0 => return None,
            1 => "A broker does not answer".to_owned(),
            _ => format!("{missing} brokers do not answer"),
        };
        let text = "Every shard has a leader, so clients are served. Another failure may end that.";
        (Tone::Warning, title, text.to_owned())
    } else {
        let title = match all.silent_shards.as_slice() {
            [shard] => format!("Shard {shard} has no leader that answers"),
            shards => format!("{} shards have no leader that answers", shards.len()),
        };
        let effect = match all.silent_shards.as_slice() {
            [0] => "Queues and topics cannot be declared or changed.",
            _ if missing == 0 => {
                "The queues, topics and groups there have no figures. If their leader is only \
                 overloaded, clients are still served."
            }
            _ => "The queues, topics and groups there do not work, and have no figures.",
        };
        let (serving, brokers) = (all.brokers_serving, all.brokers);
        let text = format!(
            "{effect} A shard needs a majority of its brokers, and this broker reaches \
             {serving} of {brokers}, itself included."
        );
        (Tone::Bad, title, text)
    };
    Some(Finding {
        tone,
        title,
        text,
        href: Href::to("brokers"),
        link: "See the brokers",
        policy: String::new(),
    })
}

fn of_backups(status: &v1::BackupStatus) -> impl Iterator<Item = Finding> {
    let troubles = status
        .series
        .iter()
        .filter_map(|it| Trouble::of(status, it));
    troubles.map(|trouble| Finding {
        tone: Tone::Warning,
        title: trouble.title,
        text: trouble.text,
        href: Href::to("overview").at("backups"),
        link: "See the backups",
        policy: String::new(),
    })
}

fn of_disk(broker: &v1::BrokerState) -> Option<Finding> {
    let figures = broker.figures.as_ref()?;
    let (free, reserve) = (figures.disk_free_bytes, figures.disk_reserve_bytes);
    (free < reserve).then(|| Finding {
        tone: Tone::Bad,
        title: format!("The disk of {} is full", broker_name(broker)),
        text: format!(
            "{} are free, and its reserve is {}.",
            bytes(free),
            bytes(reserve)
        ),
        href: Href::to("brokers"),
        link: "See the brokers",
        policy: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headline(serving: u32, silent: &[u32], verdicts: &[(Kind, u64)]) -> String {
        let counted = |(kind, queues): &(Kind, u64)| v1::VerdictCount {
            kind: (*kind).into(),
            queues: *queues,
            groups: 0,
        };
        let all = v1::OverviewResponse {
            brokers: 3,
            brokers_serving: serving,
            silent_shards: silent.to_vec(),
            verdicts: verdicts.iter().map(counted).collect(),
            ..v1::OverviewResponse::default()
        };
        Findings::of(&all, &[], None).headline(&all, "")
    }

    #[test]
    fn a_broken_link_needs_a_look_and_the_headline_says_what_it_covers() {
        let mut all = v1::OverviewResponse::default();
        all.links.push(v1::LinkStatus::default());
        let said =
            |all: &v1::OverviewResponse, scope| Findings::of(all, &[], None).headline(all, scope);
        assert_eq!(said(&all, "shop"), "All is well in shop");
        (all.links[0].problem, all.filtered) = ("the source is silent".to_owned(), true);
        assert_eq!(
            said(&all, ""),
            "One thing needs a look in what you may browse"
        );
        all.deletion_losses.push(v1::Loss::default());
        assert!(said(&all, "").starts_with("Two things"));
        (all.full_disks, all.full_namespaces) = (1, vec!["shop".to_owned()]);
        all.awaiting_resources = 1;
        assert!(said(&all, "").starts_with("Five things"));
        all.refused_copies = 1;
        assert!(said(&all, "").starts_with("Six things"));
    }

    #[test]
    fn a_finding_without_a_box_has_a_link() {
        let dropping = |number: usize| {
            let mut activity = v1::Activity::default();
            (activity.verdict.get_or_insert_default()).set_kind(Kind::Dropping);
            v1::Summary {
                address: format!("topic/shop/x{number}"),
                activity: Some(activity),
                ..v1::Summary::default()
            }
        };
        let all = v1::OverviewResponse {
            topics: (0..=SHOWN_MAX).map(dropping).collect(),
            ..v1::OverviewResponse::default()
        };
        let page = Findings::of(&all, &[], None).boxes("").into_string();
        assert!(page.contains("name=x3"), "{page}");
    }

    #[test]
    fn all_is_well_only_if_all_is_known_and_nothing_is_wrong() {
        let calm = [(Kind::Idle, 9), (Kind::Paused, 1)];
        assert_eq!(headline(3, &[], &calm), "All is well");
        assert_eq!(headline(2, &[], &calm), "One thing needs a look");
        assert_eq!(headline(1, &[0, 1], &calm), "The cluster has no majority");
        let unknown = [(Kind::Unspecified, 1)];
        assert_eq!(headline(3, &[], &unknown), "Not all is known yet");
        let silent = [(Kind::NoLeader, 500), (Kind::Full, 2)];
        assert_eq!(headline(3, &[2], &silent), "Three things need a look");
        let many = [(Kind::Failing, 1_200)];
        assert_eq!(headline(3, &[], &many), "1,200 things need a look");
    }
}
