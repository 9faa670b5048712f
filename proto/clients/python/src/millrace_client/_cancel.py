"""Removes a delayed message from its queue."""

from typing import Any

from . import _address, _arguments, _wire
from ._core import Core
from .errors import MillraceError
from .message import Receipt


def request(address: str, namespace: str, receipt: Receipt | int) -> Any:
    """Checks the arguments of `cancel`, and returns its request."""
    if address.startswith(("topic/", "exchange/")):
        raise ValueError(
            f"{address}: only a message that was published to a queue can be cancelled"
        )
    queue = _address.complete(address, namespace, kinds=("queue",))
    if isinstance(receipt, Receipt) and receipt.address not in ("", queue):
        raise ValueError(f"receipt of {receipt.address}: want one of {queue}")
    if isinstance(receipt, Receipt) and receipt.partition != 0:
        raise ValueError(f"receipt of partition {receipt.partition}: want one of {queue}")
    offset = receipt.offset if isinstance(receipt, Receipt) else receipt
    if offset is None:
        raise ValueError("offset None: want that of a delayed message, whose receipt has one")
    _arguments.count("offset", offset, least=0)
    return _wire.CancelRequest(address=queue, offsets=[offset])


async def cancel(core: Core, request: Any) -> bool:
    """Returns True if this call has removed the message. Runs on the client's thread."""
    repeated: list[MillraceError] = []

    def undecided() -> MillraceError | None:
        return next((error for error in repeated if error.applied != "no"), None)

    try:
        reply = await core.call(
            "Queues/Cancel", request, _wire.CancelResponse, on_repeat=repeated.append
        )
    except MillraceError as error:
        if undecided() is not None:
            raise error.with_applied("unknown") from None
        raise
    if reply.missed and (lost := undecided()) is not None:
        # A repeat also misses a message that the attempt without a reply has removed.
        text = (
            f"message {request.offsets[0]} of {request.address} was either cancelled or delivered; "
            f"the reply that tells which was lost: {lost.message}"
        )
        raise MillraceError(lost.reason, text, applied="unknown")
    return not reply.missed
