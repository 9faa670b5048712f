"""provisioner.py SERVER STATE: provides the volumes of the StorageClass `standard`.

A volume is a directory on the node that the scheduler has chosen for its claim, as with the
local-path provisioner of kind. The nodes' disks are directories below STATE, so this program runs
beside the control plane and needs neither an image nor a compiler.
"""

import http.client
import json
import shutil
import ssl
import sys
import threading
import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

NAME = "testbed/directories"
# Where a node has mounted STATE/nodes/NODE/volumes.
ON_NODE = "/opt/volumes"
NODE_LABEL = "kubernetes.io/hostname"
NODE_ANNOTATION = "testbed/node"
OWNER_ANNOTATION = "pv.kubernetes.io/provisioned-by"
VOLUMES = "/api/v1/persistentvolumes"
CLAIMS = "/api/v1/persistentvolumeclaims"

Object = dict[str, Any]


class Provisioner:
    """Creates a volume for each scheduled claim, and deletes it when it is released."""

    def __init__(self, server: str, state: Path) -> None:
        self.server = server
        self.state = state
        self.tls = ssl.create_default_context(cafile=state / "pki/ca.crt")
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # The test CA names no key usage.
        self.tls.load_cert_chain(state / "pki/admin.crt", state / "pki/admin.key")

    def watch(self, path: str, handle: Callable[[Object], None]) -> None:
        """Never returns. A new watch begins with all objects, so what has failed is tried again."""
        while True:
            try:
                # Without a version, the API server waits for news that Debian's etcd does not send.
                with self.call("GET", f"{path}?watch=true&resourceVersion=0") as events:
                    for event in map(json.loads, events):
                        if event["type"] == "ERROR":
                            raise http.client.HTTPException(event["object"])
                        if event["type"] in ("ADDED", "MODIFIED"):
                            handle(event["object"])
            except (OSError, ValueError, http.client.HTTPException) as error:
                print(f"{path}: {error!r}", flush=True)
            time.sleep(1)

    def provide(self, claim: Object) -> None:
        metadata, spec = claim["metadata"], claim["spec"]
        annotations = metadata.get("annotations", {})
        node = annotations.get("volume.kubernetes.io/selected-node")
        is_ours = annotations.get("volume.kubernetes.io/storage-provisioner") == NAME
        if not is_ours or not node or spec.get("volumeName"):
            return
        name = f"pvc-{metadata['uid']}"
        directory = self.directory(node, name)
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o777)  # The kubelet does not apply fsGroup to a hostPath.
        on_node = {"key": NODE_LABEL, "operator": "In", "values": [node]}
        volume = {
            "metadata": {
                "name": name,
                "annotations": {OWNER_ANNOTATION: NAME, NODE_ANNOTATION: node},
            },
            "spec": {
                "accessModes": spec["accessModes"],
                "capacity": {"storage": spec["resources"]["requests"]["storage"]},
                "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
                "hostPath": {"path": f"{ON_NODE}/{name}", "type": "Directory"},
                "nodeAffinity": {
                    "required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}
                },
                "persistentVolumeReclaimPolicy": "Delete",
                "storageClassName": spec["storageClassName"],
            },
        }
        self.call("POST", VOLUMES, volume, harmless=HTTPStatus.CONFLICT).close()

    def reclaim(self, volume: Object) -> None:
        name, annotations = volume["metadata"]["name"], volume["metadata"].get("annotations", {})
        if (
            annotations.get(OWNER_ANNOTATION) == NAME
            and volume["status"].get("phase") == "Released"
            and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        ):
            shutil.rmtree(self.directory(annotations[NODE_ANNOTATION], name), ignore_errors=True)
            self.call("DELETE", f"{VOLUMES}/{name}", harmless=HTTPStatus.NOT_FOUND).close()

    def directory(self, node: str, volume: str) -> Path:
        return self.state / "nodes" / node / "volumes" / volume

    def call(
        self, method: str, path: str, body: Object | None = None, harmless: int | None = None
    ) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(self.server, context=self.tls)
        headers = {"Content-Type": "application/json", "Connection": "close"}
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        if response.status >= HTTPStatus.BAD_REQUEST and response.status != harmless:
            raise http.client.HTTPException(f"{method} {path}: {response.read()!r}")
        return response


if __name__ == "__main__":
    provisioner = Provisioner(sys.argv[1], Path(sys.argv[2]))
    threading.Thread(target=provisioner.watch, args=(VOLUMES, provisioner.reclaim)).start()
    provisioner.watch(CLAIMS, provisioner.provide)
