"""Creates the classes of the protocol's messages at run time, from the descriptors.

Generated code would only work with some versions of protobuf, and its module `millrace` could
conflict with another package. Classes from a separate descriptor pool avoid both problems.
"""

import importlib.resources
from datetime import UTC, datetime
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


def _pool() -> descriptor_pool.DescriptorPool:
    pool = descriptor_pool.DescriptorPool()
    files = descriptor_pb2.FileDescriptorSet()
    source = importlib.resources.files("millrace_client").joinpath("protocol.bin")
    files.ParseFromString(source.read_bytes())
    for file in files.file:
        pool.AddSerializedFile(file.SerializeToString())
    # `google.rpc.Status`, which gRPC puts into the trailers of a failed call.
    status = descriptor_pb2.FileDescriptorProto(
        name="google/rpc/status.proto", package="google.rpc"
    )
    field = descriptor_pb2.FieldDescriptorProto
    any_type = status.message_type.add(name="Any")
    any_type.field.add(
        name="type_url", number=1, type=field.TYPE_STRING, label=field.LABEL_OPTIONAL
    )
    any_type.field.add(name="value", number=2, type=field.TYPE_BYTES, label=field.LABEL_OPTIONAL)
    whole = status.message_type.add(name="Status")
    whole.field.add(name="code", number=1, type=field.TYPE_INT32, label=field.LABEL_OPTIONAL)
    whole.field.add(name="message", number=2, type=field.TYPE_STRING, label=field.LABEL_OPTIONAL)
    whole.field.add(
        name="details",
        number=3,
        type=field.TYPE_MESSAGE,
        label=field.LABEL_REPEATED,
        type_name=".google.rpc.Any",
    )
    pool.AddSerializedFile(status.SerializeToString())
    return pool


_POOL = _pool()


def _message(name: str) -> Any:
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(name))


Message = _message("millrace.v1.Message")
RecordBatch = _message("millrace.v1.RecordBatch")
Error = _message("millrace.v1.Error")
Status = _message("google.rpc.Status")

PublishFrame = _message("millrace.v1.PublishFrame")
PublishReply = _message("millrace.v1.PublishReply")

PublishRequest = _message("millrace.v1.PublishRequest")
PublishResponse = _message("millrace.v1.PublishResponse")
OpenAnswersRequest = _message("millrace.v1.OpenAnswersRequest")
AnswersReply = _message("millrace.v1.AnswersReply")

ConsumeFrame = _message("millrace.v1.ConsumeFrame")
ConsumeReply = _message("millrace.v1.ConsumeReply")
Settlement = _message("millrace.v1.Settlement")

CommitRequest = _message("millrace.v1.CommitRequest")
CommitResponse = _message("millrace.v1.CommitResponse")

CancelRequest = _message("millrace.v1.CancelRequest")
CancelResponse = _message("millrace.v1.CancelResponse")

ReadRequest = _message("millrace.v1.ReadRequest")
ReadResponse = _message("millrace.v1.ReadResponse")
SubscribeFrame = _message("millrace.v1.SubscribeFrame")
SubscribeReply = _message("millrace.v1.SubscribeReply")
LocateRequest = _message("millrace.v1.LocateRequest")
LocateResponse = _message("millrace.v1.LocateResponse")
RoutingRequest = _message("millrace.v1.RoutingRequest")
RoutingState = _message("millrace.v1.RoutingState")


def seconds(duration: Any) -> float:
    """Converts a duration of the protocol to seconds."""
    return float(duration.seconds) + float(duration.nanos) / 1e9


def set_seconds(duration: Any, value: float) -> None:
    """Sets a duration of the protocol to a number of seconds."""
    duration.seconds, duration.nanos = divmod(round(value * 1e9), 10**9)


def time(timestamp: Any) -> datetime:
    """Converts a timestamp of the protocol to UTC."""
    moment = datetime.fromtimestamp(timestamp.seconds, tz=UTC)
    return moment.replace(microsecond=timestamp.nanos // 1000)


def set_time(timestamp: Any, value: datetime) -> None:
    """Sets a timestamp of the protocol. A time without a time zone is local time."""
    value = value.astimezone(UTC)
    timestamp.seconds = int(value.replace(microsecond=0).timestamp())
    timestamp.nanos = value.microsecond * 1000
