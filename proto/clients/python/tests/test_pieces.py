"""Tests that need no broker."""

import concurrent.futures
from datetime import UTC, datetime
from typing import Any

import pytest

from millrace_client import _address, _level, _routing, errors, message
from millrace_client._mailbox import Mailbox


@pytest.mark.parametrize(
    ("short", "whole"),
    [
        ("queue/billing", "queue/shop/billing"),
        ("queue/other/billing", "queue/other/billing"),
        ("queue/billing/dead", "queue/shop/billing/dead"),
        ("queue/other/billing/dead", "queue/other/billing/dead"),
        ("topic/dead", "topic/shop/dead"),
        ("topic/other/dead", "topic/other/dead"),
    ],
)
def test_short_addresses_are_completed(short: str, whole: str) -> None:
    assert _address.complete(short, "shop") == whole


@pytest.mark.parametrize("wrong", ["billing", "queue/", "queue//x", "queues/x", "topic/a/b/c"])
def test_a_wrong_address_is_named(wrong: str) -> None:
    with pytest.raises(ValueError, match=wrong):
        _address.complete(wrong, "shop")


@pytest.mark.parametrize("wrong", ["main:7070", "ftp://main", "http://", "http://a:1,b:2"])
def test_a_wrong_server_is_refused(wrong: str) -> None:
    with pytest.raises(ValueError, match="write http://HOST:PORT"):
        _routing.servers(wrong)


@pytest.mark.parametrize(
    ("code", "passes"), [("UNAVAILABLE", True), ("INTERNAL", True), ("UNIMPLEMENTED", False)]
)
def test_a_call_that_breaks_without_a_reason_is_made_again(code: str, passes: bool) -> None:
    assert errors.from_status(code, "", None).passes() == passes


def test_a_connection_that_fails_is_explained() -> None:
    text = "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:1: {}"
    for cause, remedy in (
        ("Connection refused", "nobody answers: ipv4:127.0.0.1:1: Connection refused"),
        ("SSL_ERROR_SSL: WRONG_VERSION_NUMBER", "use http://"),
        ("SSL_ERROR_SSL: CERTIFICATE_VERIFY_FAILED", "tls_authorities"),
    ):
        error = errors.from_status("UNAVAILABLE", text.format(cause), None)
        assert (error.reason, error.applied, error.passes()) == ("UNREACHABLE", "no", True)
        assert remedy in error.message


def test_headers_keep_type_and_order() -> None:
    now = datetime(2026, 1, 31, 9, 30, 0, 123456, tzinfo=UTC)
    headers: list[tuple[str, message.HeaderValue]] = [
        ("b", "text"),
        ("a", b"\xff"),
        ("b", -5),
        ("c", 0.5),
        ("d", True),
        ("e", now),
        ("f", ""),
        ("g", None),
        ("h", [1, None, ["deep"], {}]),
        ("i", {"z": now, "a": [{"b": 2.5}]}),
        ("j", []),
    ]
    content = message.Content(message.encode("ä", headers=headers))
    assert content.headers == headers
    assert [type(value) for _, value in content.headers] == [type(value) for _, value in headers]
    assert content.payload == "ä".encode()
    assert content.header("b") == "text"


def test_a_header_of_another_type_is_named() -> None:
    wrong: Any = {"total": [1, {"a": {2}}]}
    with pytest.raises(TypeError, match="'total' has a set"):
        message.encode(b"", headers=wrong)


@pytest.mark.parametrize(
    ("key", "is_text"),
    [("c7", True), (b"c7", True), ("k" * 256, True), ("k" * 257, False), (b"\xff", False)],
)
def test_a_key_of_any_content_comes_back(key: str | bytes, is_text: bool) -> None:
    encoded = message.encode(b"", key=key)
    whole = key.encode() if isinstance(key, str) else key
    assert (encoded.key != "", encoded.HasField("binary_key")) == (is_text, not is_text)
    assert message.Content(encoded).key_bytes == whole
    assert message.Content(encoded).key == whole.decode(errors="ignore")


def test_a_key_and_a_payload_can_be_empty_or_missing() -> None:
    assert message.Content(message.encode(b"")).key_bytes is None
    assert message.Content(message.encode(b"", key=b"")).key_bytes == b""
    assert [message.Content(message.encode(p)).has_payload for p in (b"", None)] == [True, False]


def test_only_fields_that_old_brokers_ignore_need_a_newer_one() -> None:
    names = ("key", "subject", "id", "reply_to", "traceparent", "dedup_id")
    old: dict[str, Any] = dict.fromkeys(names, "x")
    assert _level.newer_field(message.encode(b"x", headers={"a": 1}, **old)) is None
    new: dict[str, Any] = {"type": "x", "priority": 0, "ttl": 0.0, "key": b""}
    for name, value in new.items():
        needs = "binary_key" if name == "key" else name
        assert _level.newer_field(message.encode(b"x", **{name: value})) == needs
    assert _level.newer_field(message.encode(None)) == "no_payload"


def test_a_taker_that_gives_up_leaves_the_message_to_others() -> None:
    mailbox: Mailbox[str] = Mailbox(lambda: None)
    first, second = mailbox.take(), mailbox.take()
    assert isinstance(first, concurrent.futures.Future)
    assert isinstance(second, concurrent.futures.Future)
    first.cancel()
    mailbox.put(["message"])
    assert second.done()
    assert mailbox.take() == "message"


def test_a_message_that_may_not_be_taken_is_passed_over() -> None:
    mailbox: Mailbox[str] = Mailbox(lambda: None, lambda text: text != "expired")
    mailbox.put(["expired", "fresh", "expired"])
    assert mailbox.take() == "fresh"
    assert isinstance(mailbox.take(), concurrent.futures.Future)


def test_a_payload_that_is_no_text_is_named() -> None:
    for wrong in ({"total": 5}, 5, ["5"]):
        payload: Any = wrong
        with pytest.raises(TypeError, match=type(wrong).__name__):
            message.encode(payload)
