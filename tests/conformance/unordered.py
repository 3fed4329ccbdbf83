"""Records responses whose arrays Kafka fills in the order of its hash tables, and whose elements have no single key."""

import json
from typing import Any

from broker import Broker

# These arrays follow the order of the request.
ORDERED = {("CreateAcls", "results"), ("DeleteAcls", "filter_results")}


def ask(broker: Broker, api: str, version: int, case: str = "", **fields: Any) -> Any:
    """As `Broker.ask`, with the other arrays sorted by their content."""

    def sort(value: Any, field: str = "") -> Any:
        if isinstance(value, dict):
            return {name: sort(inner, name) for name, inner in value.items()}
        if not isinstance(value, list):
            return value
        elements = [sort(inner) for inner in value]
        return elements if (api, field) in ORDERED else sorted(elements, key=identity)

    response = broker.plain(api, version, fields)
    broker.note(f"{api} {version}" + (f": {case}" if case else ""), "closed" if response is None else sort(response))
    return response


def identity(element: Any) -> str:
    """The element without its error, so that a different error does not move it."""
    if isinstance(element, dict):
        element = {name: value for name, value in element.items() if not name.startswith("error_")}
    return json.dumps(element)
