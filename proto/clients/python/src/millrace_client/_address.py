"""Adds the namespace to short addresses: `queue/billing` becomes `queue/NAMESPACE/billing`."""


def complete(address: str, namespace: str, *, kinds: tuple[str, ...] = ("queue", "topic")) -> str:
    """Returns the complete address.

    `queue/billing/dead` is the dead-letter queue of `billing`, not a queue `dead` in a namespace
    `billing`.
    """
    parts = address.split("/")
    if parts[0] not in kinds or not all(parts) or not 2 <= len(parts) <= 4:
        forms = " or ".join(f"{kind}/NAME" for kind in kinds)
        raise ValueError(
            f"{address!r} is not an address: write {forms}, or name the namespace in between"
        )
    kind, *names = parts
    is_dead = kind == "queue" and len(names) > 1 and names[-1] == "dead"
    if is_dead:
        names.pop()
    if len(names) == 1:
        names.insert(0, namespace)
    if len(names) != 2:
        raise ValueError(f"{address!r} is not an address: {kind}/NAMESPACE/NAME has three parts")
    return "/".join([kind, *names, *(["dead"] if is_dead else [])])
