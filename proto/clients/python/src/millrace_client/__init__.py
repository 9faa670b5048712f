"""Client for Millrace, a message broker for Kubernetes.

`Client` is for asyncio. `millrace_client.sync.Client` has the same methods, which block.
"""

from ._commit import Committed
from ._core import Outcome
from ._delivery import Delivery
from ._group import GroupOptions
from ._health import Health
from .client import Client, Commit, Publisher
from .errors import MillraceError, PublishError, Refused, Reject, Retry
from .message import Answer, Death, Event, Origin, Receipt

__all__ = [
    "Answer",
    "Client",
    "Commit",
    "Committed",
    "Death",
    "Delivery",
    "Event",
    "GroupOptions",
    "Health",
    "MillraceError",
    "Origin",
    "Outcome",
    "PublishError",
    "Publisher",
    "Receipt",
    "Refused",
    "Reject",
    "Retry",
]
