"""Tests the client's token, and that a session goes on when it is renewed."""

import base64
import json
import time
from pathlib import Path

import pytest
from broker import wait_until
from fake import FakeQueue

from millrace_client import MillraceError, _token, sync


def token(name: str, seconds: float) -> str:
    """Returns a JSON Web Token without a signature, which ends after this time."""
    claims = json.dumps({"sub": name, "exp": int(time.time() + seconds)}).encode()
    return f"e30.{base64.urlsafe_b64encode(claims).decode().rstrip('=')}.x"


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "token"
    monkeypatch.setenv("MILLRACE_TOKEN_FILE", str(path))
    return path


def test_a_token_is_read_again_and_kept_if_its_file_is_gone(file: Path) -> None:
    tokens = _token.TokenFile()
    with pytest.raises(MillraceError, match="No such file"):
        tokens.read()
    file.write_text("two\nlines")
    with pytest.raises(MillraceError, match="it has no token"):
        tokens.read()
    for text in ("first", "second"):
        file.write_text(f"{text}\n")
        assert tokens.read() == text
    file.unlink()
    assert tokens.read() == "second"


def test_each_client_can_have_its_own_token(file: Path, tmp_path: Path) -> None:
    file.write_text("of-the-process")
    (tmp_path / "own").write_text("of-a-file")
    queue = FakeQueue()
    for client in (
        sync.Client(queue.url, token="given"),
        sync.Client(queue.url, token=lambda: "asked"),
        sync.Client(queue.url, token_file=tmp_path / "own"),
    ):
        with client:
            count = len(queue.opened)
            session = client._consuming("queue/billing", None, None, None, None)
            wait_until(lambda: len(queue.opened) > count)  # noqa: B023 - it is called at once
            session.close().result()
    shown = {header for header, _ in queue.opened}
    queue.close()
    assert shown == {"Bearer given", "Bearer asked", "Bearer of-a-file"}
    with pytest.raises(ValueError, match=r"^token: want one line of ASCII$"):
        sync.Client(token="two\nlines")


def test_streams_are_replaced_in_the_last_fifth_of_a_tokens_life() -> None:
    found = [_token.seconds_to_renewal(token("a", 3_600)) for _ in range(100)]
    assert 2_870 < min(found) < max(found) <= 3_420
    assert max(found) - min(found) > 100
    assert _token.seconds_to_renewal(token("a", -5)) == 10
    for endless in (None, "secret", "a.b.c", "e30.e30.x"):
        assert _token.seconds_to_renewal(endless) == float("inf")


def test_a_missing_token_is_an_error_and_no_endless_wait(file: Path) -> None:
    with sync.Client("http://127.0.0.1:1") as client:
        for call in (
            lambda: client.publish("queue/billing", ""),
            lambda: next(client.consume("queue/billing")),
            lambda: next(client.read("topic/orders")),
            lambda: client.request("queue/billing", ""),
        ):
            with pytest.raises(MillraceError, match=f"token file {file}"):
                call()


def test_a_session_goes_on_with_the_next_token(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_token, "_RENEWED_SECONDS_MIN", 0.1)
    queue = FakeQueue()
    first, second = token("first", 0), token("second", 3_600)
    file.write_text(first)
    with sync.Client(queue.url) as client:
        for order in client.consume("queue/billing", limit=1):
            # Nothing happens until there is another token.
            time.sleep(0.5)
            assert len(queue.opened) == 1
            file.write_text(second)
            end = time.monotonic() + 10
            while len(queue.opened) < 2:
                assert time.monotonic() < end
                time.sleep(0.01)
            order.accept().result()
    assert [shown for shown, _ in queue.opened] == [f"Bearer {first}", f"Bearer {second}"]
    assert (queue.opened[1][1].session, list(queue.opened[1][1].held)) == (b"s", [b"held"])
    queue.close()
