"""The driver of the test kit's scenarios for boto3: python3 sqs_driver.py http://HOST:PORT

Commands and answers are described in tests/kit/src/fronts/subprocess.rs. Credentials come from the
environment. Each message has a request of its own, because SDKs do not repeat entries of a batch.
"""

import json
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

Json = dict[str, Any]

ENDPOINT = sys.argv[1]
SUFFIXES = {"plain": "", "ordered": ".fifo", "dead": "--dead"}
# The standard mode makes three attempts, as all newer SDKs do.
SQS = boto3.client("sqs", endpoint_url=ENDPOINT, config=Config(retries={"mode": "standard"}))
POOL = ThreadPoolExecutor(10)


def url(queue: Json) -> str:
    return f"{ENDPOINT}/{queue['namespace']}/{queue['name']}{SUFFIXES[queue['kind']]}"


def code(error: ClientError) -> str:
    """The name of an error. Its text, which says more, goes to the output of the test."""
    print(error, file=sys.stderr)
    return str(error.response["Error"]["Code"])


def offset(fields: Json) -> int | None:
    """Only FIFO queues tell offsets."""
    return int(fields["SequenceNumber"]) if "SequenceNumber" in fields else None


def publish(queue: Json, message: Json) -> Json:
    request = {"QueueUrl": url(queue), "MessageBody": message["body"]}
    if queue["kind"] == "ordered":
        request["MessageGroupId"] = message["key"]
        request["MessageDeduplicationId"] = str(message["number"])
    try:
        return {"outcome": "acknowledged", "offset": offset(SQS.send_message(**request))}
    except ClientError as error:
        is_refused = error.response["ResponseMetadata"]["HTTPStatusCode"] < 500
        return {"outcome": "refused" if is_refused else "unknown", "refusal": code(error)}


def take(queue: Json, most: int) -> list[Json]:
    found = SQS.receive_message(
        QueueUrl=url(queue), AttributeNames=["All"], MaxNumberOfMessages=most, WaitTimeSeconds=1
    )
    return [
        {
            "receipt": f"{url(queue)} {message['ReceiptHandle']}",
            "body": message["Body"],
            "offset": offset(message["Attributes"]),
            # A send that a broker repeats at the next leader can be stored twice with one id.
            "copy": f"{message['MessageId']} {message['Attributes']['SentTimestamp']}",
            "deliveries": int(message["Attributes"]["ApproximateReceiveCount"]),
        }
        for message in found.get("Messages", [])
    ]


def accept(receipt: str) -> str:
    """Deletes a message, unless it took so long that another consumer has it."""
    queue, handle = receipt.split(" ")
    try:
        SQS.delete_message(QueueUrl=queue, ReceiptHandle=handle)
    except ClientError as error:
        if "has expired" not in str(error):
            raise
        return "refused"
    return "acknowledged"


def fail(receipt: str) -> str:
    queue, handle = receipt.split(" ")
    SQS.change_message_visibility(QueueUrl=queue, ReceiptHandle=handle, VisibilityTimeout=0)
    return "acknowledged"


def backlog(queue: Json) -> int:
    name = "ApproximateNumberOfMessages"
    found = SQS.get_queue_attributes(QueueUrl=url(queue), AttributeNames=[name])
    return int(found["Attributes"][name])


def unless_refused(call: Callable[[], object]) -> Json:
    try:
        return {"Ok": call()}
    except ClientError as error:
        return {"Err": code(error)}


def answer(command: Json) -> object:
    match command["command"]:
        case "publish":
            return list(POOL.map(partial(publish, command["queue"]), command["messages"]))
        case "take":
            return unless_refused(lambda: take(command["queue"], command["max"]))
        case "accept":
            return list(POOL.map(accept, command["receipts"]))
        case "fail":
            return list(POOL.map(fail, command["receipts"]))
        case "backlog":
            return unless_refused(lambda: backlog(command["queue"]))
    raise ValueError(f"unknown command: {command}")


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(answer(json.loads(line))), flush=True)
