"""Random filter policies must select the same messages as in Moto, and lists must have pages."""

import json
import random
from typing import Any

import boto3
from moto.sns.utils import FilterPolicyMatcher

TEXTS = ["a", "A", "ab", "b", "a%", "a_", "'", "!a"]
NUMBERS = [-2, 0, 1, 1.5, 10]


def random_policy(chance: random.Random, depth: int) -> dict[str, Any]:
    text, number = chance.choice(TEXTS), chance.choice(NUMBERS)
    exists = {"exists": chance.random() < 0.5}
    of_text = [
        {it: chance.choice(TEXTS)}
        for it in ("prefix", "suffix", "equals-ignore-case", "anything-but")
    ]
    bounds = [[chance.choice(["=", "<", "<=", ">", ">="]), number], [">", number, "<=", number + 2]]
    conditions: dict[str, list[Any]] = {
        "text": [text, exists, *of_text, {"anything-but": {"prefix": text}}],
        "number": [number, exists, {"anything-but": [number]}, *({"numeric": it} for it in bounds)],
        "list": [text, exists, chance.choice(TEXTS)],
    }
    names = chance.sample(list(conditions), chance.randint(1, 2))
    policy: dict[str, Any] = {
        it: chance.sample(conditions[it], chance.randint(1, 2)) for it in names
    }
    if depth and chance.random() < 0.3:
        policy["$or"] = [random_policy(chance, depth - 1) for _ in range(2)]
    return policy


def random_attributes(chance: random.Random) -> dict[str, tuple[str, Any]]:
    values = {
        "text": ("String", chance.choice(TEXTS)),
        "number": ("Number", chance.choice(NUMBERS)),
        "list": ("String.Array", json.dumps(chance.sample(TEXTS, 3))),
    }
    return {name: values[name] for name in chance.sample(list(values), chance.randint(2, 3))}


def matches(policy: dict[str, Any], attributes: dict[str, Any]) -> bool:
    """Asks Moto about each condition alone: it misses an `exists: false` behind another one."""

    def holds(name: str, condition: Any) -> bool:
        if name == "$or":
            return matches(condition, attributes)
        if condition == {"equals-ignore-case": "A"}:
            condition = {"equals-ignore-case": "a"}  # Moto ignores only the attribute's case.
        return bool(FilterPolicyMatcher({name: [condition]}, None).matches(attributes, ""))

    return all(any(holds(name, it) for it in conditions) for name, conditions in policy.items())


def test_lists_have_pages(millrace: Any, topics: Any) -> None:
    arns = sorted(topics.create_topic(Name=f"t{n}")["TopicArn"] for n in range(101))
    made = []
    for name in "abc":
        millrace.create_queue(QueueName=name)
        queue = {"Protocol": "sqs", "Endpoint": f"arn:aws:sqs:us-east-1::{name}"}
        made += [topics.subscribe(TopicArn=it, **queue)["SubscriptionArn"] for it in arns[:35]]
    for kind, expected in ("Topic", arns), ("Subscription", made):
        pages = topics.get_paginator(f"list_{kind.lower()}s").paginate()
        assert sorted(pages.search(f"{kind}s[].{kind}Arn")) == sorted(expected)


def test_random_policies_select_as_in_moto(millrace: Any) -> None:
    sns, chance = boto3.client("sns", region_name="us-east-1"), random.Random(1)
    topic = sns.create_topic(Name="random")["TopicArn"]
    url = millrace.create_queue(QueueName="random")["QueueUrl"]
    made = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=topic.replace("sns", "sqs"))
    subscription = {"SubscriptionArn": made["SubscriptionArn"], "AttributeName": "FilterPolicy"}
    expected, found = set[str](), set[str]()
    for _ in range(200):
        policy, entries = random_policy(chance, 1), []
        sns.set_subscription_attributes(**subscription, AttributeValue=json.dumps(policy))
        for place in range(10):
            values = random_attributes(chance)
            case = f"{policy} {values}"
            sent = {
                name: {"DataType": kind, "StringValue": str(it)}
                for name, (kind, it) in values.items()
            }
            entries.append({"Id": str(place), "Message": case, "MessageAttributes": sent})
            seen = {name: {"Type": kind, "Value": it} for name, (kind, it) in values.items()}
            if matches(policy, seen):
                expected.add(case)
        sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)
    wanted = {"QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 2}
    while messages := millrace.receive_message(**wanted).get("Messages"):
        found.update(json.loads(it["Body"])["Message"] for it in messages)
    assert len(expected) > 300
    assert found == expected
