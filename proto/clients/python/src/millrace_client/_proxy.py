"""The forward proxy that `MILLRACE_PROXY` names, unless `MILLRACE_IGNORE_PROXY` is set."""

import os
import re

_URL = re.compile(r"http://([\w.-]+|\[[\da-fA-F:.]+\]):\d{1,5}/?")
_LOCAL = frozenset({"localhost", "127.0.0.1", "::1"})


class ForwardProxy:
    """What the two variables say."""

    def __init__(self) -> None:
        """Raises `ValueError` if the variable is malformed."""
        self._is_ignored = bool(os.environ.get("MILLRACE_IGNORE_PROXY"))
        self._url = "" if self._is_ignored else os.environ.get("MILLRACE_PROXY", "")
        if self._url and not _URL.fullmatch(self._url):
            # The value may have a password.
            raise ValueError("MILLRACE_PROXY: write http://HOST:PORT, without a login")

    def options(self, host: str | None) -> list[tuple[str, int | str]]:
        """Returns gRPC's options for a connection to a host."""
        if self._is_ignored:
            return [("grpc.enable_http_proxy", 0)]
        if self._url and host not in _LOCAL:
            return [("grpc.http_proxy", self._url)]
        return []
