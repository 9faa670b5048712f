"""The certificates of a client. Files are read again, because they are renewed while it runs."""

import os
import time
from pathlib import Path

import grpc

type File = str | os.PathLike[str]

_KEPT_SECONDS = 1.0
"""Time for which the files are not read again."""


class Tls:
    """The authorities that a client trusts, and the certificate and key that it shows."""

    def __init__(
        self, authorities: File | bytes | None = None, identity: tuple[File, File] | None = None
    ) -> None:
        """Raises `OSError` if a file cannot be read."""
        certificate, key = identity or (None, None)
        self._sources = (authorities, key, certificate)
        self._contents = self._read()
        self._read_at = time.monotonic()

    def credentials(self) -> grpc.ChannelCredentials:
        """Returns the credentials for a new connection."""
        return grpc.ssl_channel_credentials(*self._contents)

    def refresh(self) -> bool:
        """Reads the files again. Returns whether they have changed."""
        if time.monotonic() - self._read_at < _KEPT_SECONDS:
            return False
        self._read_at = time.monotonic()
        before = self._contents
        try:
            self._contents = self._read()
        except OSError:
            # The files are being replaced. The last ones stay until then.
            return False
        return self._contents != before

    def _read(self) -> list[bytes | None]:
        return [
            source if source is None or isinstance(source, bytes) else Path(source).read_bytes()
            for source in self._sources
        ]
