"""The token that proves who the client is. Kubernetes replaces its file before the token ends."""

import base64
import json
import math
import os
import random
import time
from collections.abc import Callable
from pathlib import Path

from . import _arguments
from .errors import MillraceError

_PATH = "/var/run/secrets/millrace.dev/token"
"""Token file in pods that mount a token for Millrace."""
_RENEWED = (0.8, 0.95)
"""Part of a token's remaining life after which streams are replaced. It is chosen at random, so
that clients that started together do not return together."""
_RENEWED_SECONDS_MIN = 10.0


def token_source(
    token: str | Callable[[], str] | None, file: str | os.PathLike[str] | None
) -> Callable[[], str | None]:
    """Returns the function that has the current token. Errors never show a token."""
    if token is None:
        return TokenFile(file).read
    if file is not None:
        raise ValueError("token and token_file: a client can have only one of them")
    if not callable(token):
        text = _checked(token)
        return lambda: text

    def ask() -> str:
        try:
            return _checked(token())
        except Exception as error:
            text = f"the function for the token failed with {type(error).__name__}"
            raise MillraceError("UNAUTHENTICATED", text) from error

    return ask


def _checked(token: object) -> str:
    if not isinstance(token, str):
        raise _arguments.wrong("token", type(token), "text, or a function that returns it")
    text = token.strip()
    if not (text and text.isascii() and text.isprintable()):
        raise ValueError("token: want one line of ASCII")
    return text


class TokenFile:
    """The given file, or the one that MILLRACE_TOKEN_FILE names, or that of the pod."""

    def __init__(self, path: str | os.PathLike[str] | None = None) -> None:
        self._path = None if path is None else Path(path)
        self._last: str | None = None

    def read(self) -> str | None:
        """Returns the current token; None if there is no file.

        If the file cannot be read any more, returns the last token.
        """
        named = self._path or os.environ.get("MILLRACE_TOKEN_FILE")
        path = Path(named or _PATH)
        if not named and not path.exists():
            return self._last
        try:
            text, cause = path.read_text(encoding="ascii").strip(), "it has no token"
        except OSError as error:
            text, cause = "", error.strerror or str(error)
        except UnicodeDecodeError:
            text, cause = "", "it has no token"
        if text.isprintable() and text:
            self._last = text
        if self._last is None:
            raise MillraceError("UNAUTHENTICATED", f"cannot use the token file {path}: {cause}")
        return self._last


def seconds_to_renewal(token: str | None) -> float:
    """Returns the time until streams with this token should be replaced.

    It is infinite without a token, and for tokens without an end.
    """
    end = None if token is None else _end(token)
    if end is None:
        return math.inf
    return max((end - time.time()) * random.uniform(*_RENEWED), _RENEWED_SECONDS_MIN)


def _end(token: str) -> float | None:
    """Returns the end of a JSON Web Token, in seconds since 1970. None for other tokens."""
    try:
        claims = token.split(".")[1]
        padded = claims + "=" * (-len(claims) % 4)
        return float(json.loads(base64.urlsafe_b64decode(padded))["exp"])
    except IndexError, KeyError, TypeError, ValueError:
        return None
