"""Numbered messages through an address behind which brokers come and go: python3 sqs_ledger.py http://HOST:PORT COUNT

Prints one JSON object for each event, for the ledger of the test: {"sent": ID} once a message is acknowledged,
{"seen": ID, "offset": …, "acquired": …} for each delivery, and {"deleted": …} with the same fields once a deletion is
acknowledged. The queue is a FIFO queue, because its messages tell their offsets.
"""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

COUNT = int(sys.argv[2])
SENDERS = 4
CONSUMERS = 4
GROUPS = 16
NAMES = ["", "NotVisible", "Delayed"]
COUNTS = [f"ApproximateNumberOfMessages{name}" for name in NAMES]
SQS = boto3.client(
    "sqs",
    endpoint_url=sys.argv[1],
    region_name="eu-west-1",
    aws_access_key_id="any",
    aws_secret_access_key="any",
    config=Config(retries={"mode": "standard"}),  # three attempts, as all newer SDKs
)
URL = SQS.get_queue_url(QueueName="steps.fifo")["QueueUrl"]
printing = threading.Lock()
all_sent = threading.Event()


def tell(**event: int) -> None:
    with printing:
        print(json.dumps(event), flush=True)


def send(first: int) -> None:
    """Sends every message of this sender. The SDK repeats what has no answer."""
    for number in range(first, COUNT, SENDERS):
        group = str(number % GROUPS)
        body = str(number)
        SQS.send_message(
            QueueUrl=URL, MessageBody=body, MessageGroupId=group, MessageDeduplicationId=body
        )
        tell(sent=number)


def delete(handle: str) -> bool:
    """Deletes a message, unless it took so long that another consumer has it."""
    try:
        SQS.delete_message(QueueUrl=URL, ReceiptHandle=handle)
    except ClientError as error:
        if "has expired" not in str(error):
            raise
        return False
    return True


def consume() -> None:
    """Takes and deletes messages until the queue is empty."""
    while True:
        found = SQS.receive_message(
            QueueUrl=URL, AttributeNames=["All"], MaxNumberOfMessages=10, WaitTimeSeconds=1
        )
        for message in found.get("Messages", []):
            attributes = message["Attributes"]
            offset = int(attributes["SequenceNumber"])
            acquired = int(attributes["ApproximateReceiveCount"])
            event = {"offset": offset, "acquired": acquired}
            tell(seen=int(message["Body"]), **event)
            if delete(message["ReceiptHandle"]):
                tell(deleted=int(message["Body"]), **event)
        if "Messages" not in found and all_sent.is_set():
            known = SQS.get_queue_attributes(QueueUrl=URL, AttributeNames=COUNTS)
            if set(known["Attributes"].values()) == {"0"}:
                return


def main() -> None:
    with ThreadPoolExecutor(SENDERS + CONSUMERS) as pool:
        consumers = [pool.submit(consume) for _ in range(CONSUMERS)]
        senders = [pool.submit(send, first) for first in range(SENDERS)]
        try:
            for sender in senders:
                sender.result()
        finally:  # the pool waits for the consumers, also when a sender has failed
            all_sent.set()
        for consumer in consumers:
            consumer.result()


main()
