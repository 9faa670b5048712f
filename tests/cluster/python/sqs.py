"""What services do with boto3, against a broker: python3 sqs.py http://HOST:PORT

The queue `orders` has one message of another client, whose header `count` is 7. Another one is left
in it at the end. `steps` is a FIFO queue.
"""

import sys

import boto3
from botocore.config import Config

SQS = boto3.client(
    "sqs",
    endpoint_url=sys.argv[1],
    region_name="eu-west-1",
    aws_access_key_id="any",
    aws_secret_access_key="any",
    config=Config(retries={"total_max_attempts": 1}),
)


def take(url: str, **more: object) -> list[dict]:
    """Receives what there is, and waits for the first message."""
    wanted = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 10, "MessageAttributeNames": ["All"]}
    found = SQS.receive_message(QueueUrl=url, AttributeNames=["All"], **wanted, **more)
    return found.get("Messages", [])


def other_clients() -> str:
    """Messages of other clients arrive with their headers."""
    url = SQS.get_queue_url(QueueName="orders")["QueueUrl"]
    assert url.startswith(sys.argv[1]), url
    assert url in SQS.list_queues(QueueNamePrefix="ord")["QueueUrls"]
    (first,) = take(url)
    assert first["Body"] == "from elsewhere", first
    assert first["MessageAttributes"]["count"] == {"DataType": "Number", "StringValue": "7"}
    assert first["Attributes"]["ApproximateReceiveCount"] == "1", first
    SQS.delete_message(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    return url


def batches(url: str) -> None:
    """Ten messages at once, back with their own visibility, and gone."""
    entries = [{"Id": str(n), "MessageBody": f"müsli {n}"} for n in range(10)]
    assert len(SQS.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]) == 10
    found = []
    while len(found) < 10:
        found += take(url)
    assert {message["Body"] for message in found} == {entry["MessageBody"] for entry in entries}
    handles = [{"Id": str(n), "ReceiptHandle": it["ReceiptHandle"]} for n, it in enumerate(found)]
    again = [{**handle, "VisibilityTimeout": 0} for handle in handles[:1]]
    assert len(SQS.change_message_visibility_batch(QueueUrl=url, Entries=again)["Successful"]) == 1
    (second,) = take(url)
    assert second["MessageId"] == found[0]["MessageId"]
    assert second["Attributes"]["ApproximateReceiveCount"] == "2"
    handles[0]["ReceiptHandle"] = second["ReceiptHandle"]
    assert len(SQS.delete_message_batch(QueueUrl=url, Entries=handles)["Successful"]) == 10
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    left = SQS.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"]
    assert set(left.values()) == {"0"}, left


def errors(url: str) -> None:
    """Errors are of the types that programs catch."""
    try:
        SQS.get_queue_url(QueueName="nothing")
        raise AssertionError("there is such a queue")
    except SQS.exceptions.QueueDoesNotExist as error:
        code = error.response["Error"]["Code"]
        assert code == "AWS.SimpleQueueService.NonExistentQueue", code
    try:
        SQS.delete_message(QueueUrl=url, ReceiptHandle="invented")
        raise AssertionError("it is a handle")
    except SQS.exceptions.ReceiptHandleIsInvalid:
        pass
    try:
        SQS.add_permission(QueueUrl=url, Label="a", AWSAccountIds=["1"], Actions=["*"])
        raise AssertionError("it is done")
    except SQS.exceptions.UnsupportedOperation as error:
        assert "AddPermission" in str(error)


def groups() -> None:
    """A FIFO queue has its end in its name, and gives the messages of a group in their order."""
    url = SQS.get_queue_url(QueueName="steps.fifo")["QueueUrl"]
    for body in ["one", "two", "two"]:
        sent = SQS.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="a")
        assert sent["SequenceNumber"]
    messages = take(url)
    assert [message["Body"] for message in messages] == ["one", "two"]
    for message in messages:
        SQS.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert "Messages" not in SQS.receive_message(QueueUrl=url)


def spellings() -> None:
    """Amazon SQS takes Python's spelling of truth values, and a star for all attributes."""
    flags = {"FifoQueue": str(True), "ContentBasedDeduplication": str(False)}
    url = SQS.create_queue(QueueName="own.fifo", Attributes=flags)["QueueUrl"]
    assert SQS.create_queue(QueueName="own.fifo", Attributes=flags)["QueueUrl"] == url
    SQS.set_queue_attributes(QueueUrl=url, Attributes={"ContentBasedDeduplication": str(True)})
    known = SQS.get_queue_attributes(QueueUrl=url, AttributeNames=list(flags))["Attributes"]
    assert known == dict.fromkeys(flags, "true"), known
    bank = {"bank": {"DataType": "String", "StringValue": "open"}}
    SQS.send_message(QueueUrl=url, MessageBody="a", MessageGroupId="a", MessageAttributes=bank)
    found = SQS.receive_message(QueueUrl=url, MessageAttributeNames=["*"], WaitTimeSeconds=20)
    assert found["Messages"][0].get("MessageAttributes") == bank, found


def main() -> None:
    url = other_clients()
    batches(url)
    errors(url)
    groups()
    spellings()
    image = {"DataType": "Binary", "BinaryValue": b"\x00\xff"}
    attributes = {"count": {"DataType": "Number", "StringValue": "8"}, "image": image}
    SQS.send_message(QueueUrl=url, MessageBody="from boto3", MessageAttributes=attributes)
    print("all good")


main()
