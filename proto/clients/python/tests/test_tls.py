"""Tests certificates with a real broker."""

import subprocess
from pathlib import Path

import pytest
from broker import Broker

from millrace_client import MillraceError, sync

REQUEST = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
AUTHORITY = "-subj /CN=ca -keyout ca.key -out ca.pem"
SIGNED = (
    "-subj /CN=ann -keyout ann.key -out ann.pem -CA ca.pem -CAkey ca.key "
    "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
)
ACCESS = """
certificates: [{authorityFile: ca.pem}]
rights: [{users: ['tls:ann'], verbs: [publish], queues: [default/billing]}]
"""


def restart_with_new_authority(broker: Broker, place: Path) -> None:
    """Makes an authority and one certificate, which serves the broker and its client."""
    broker.kill()
    for arguments in (AUTHORITY, SIGNED):
        subprocess.run(f"{REQUEST} {arguments}".split(), cwd=place, check=True)
    (place / "access.yaml").write_text(ACCESS)
    files = {"auth": "access.yaml", "tls-certificate": "ann.pem", "tls-key": "ann.key"}
    broker.options = [f"--{flag}={place / name}" for flag, name in files.items()]
    broker.start()


def test_a_client_shows_its_certificate_and_follows_a_new_authority(
    broker: Broker, tmp_path: Path
) -> None:
    restart_with_new_authority(broker, tmp_path)
    url, authorities = broker.url.replace("http:", "https:"), tmp_path / "ca.pem"
    with (
        sync.Client(url, tls_authorities=authorities) as nobody,
        pytest.raises(MillraceError, match="UNAUTHENTICATED"),
    ):
        nobody.publish("queue/billing", b"")
    identity = (tmp_path / "ann.pem", tmp_path / "ann.key")
    with sync.Client(url, tls_authorities=authorities, tls_identity=identity) as ann:
        assert ann.publish("queue/billing", b"").offset == 0
        restart_with_new_authority(broker, tmp_path)
        assert ann.publish("queue/billing", b"").offset == 1
