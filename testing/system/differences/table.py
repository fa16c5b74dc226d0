"""The differences of two answers, and the table of the book that lists the intended ones.

The page is the only source of the rows, and explains their columns.
"""

import dataclasses
import re

from system.differences.brokers import Keyed
from system.harness.processes import ROOT

PAGE = ROOT / "docs/reference/kafka-differences.md"
HEADER = "| request | if | field | Kafka | tidelog | then | reason |"
ACTIONS = ["", "ask Kafka again", "ask tidelog again", "renumber", "end"]
# If one of these differs, the other fields of its structure describe different things.
DECISIVE = ["error_code", "group_state", "transaction_state", "kind", "timestamp"]
CONTEXT = ["error_code", "group_state", "transaction_state", "kind", "timestamp"]
ABSENT = "absent"


@dataclasses.dataclass(frozen=True)
class Difference:
    path: str
    kafka: str
    tidelog: str
    # The values of `CONTEXT` that both answers have around the field.
    context: frozenset

    def __str__(self):
        return f"{self.path}: Kafka has {self.kafka}, tidelog has {self.tidelog}"


def text(value):
    if isinstance(value, dict):
        return "empty" if not value else value.get("error_code", "NONE").replace("NONE", "present")
    return {None: "null", "": "empty"}.get(value, str(value)) if isinstance(value, str | None) else str(value)


def differences(kafka, tidelog, path="", context=frozenset()):
    if not (isinstance(kafka, dict) and isinstance(tidelog, dict)):
        return [] if kafka == tidelog else [Difference(path, text(kafka), text(tidelog), context)]
    if isinstance(kafka, Keyed):
        paths = {key: f"{path}[{key}]" for key in kafka | tidelog}
    else:
        decisive = [name for name in DECISIVE if kafka.get(name) != tidelog.get(name)]
        paths = {name: f"{path}.{name}" for name in decisive[:1] or kafka | tidelog}
        context |= {kafka[name] for name in CONTEXT if name in kafka and kafka[name] == tidelog.get(name)}
    pairs = [(kafka.get(key, ABSENT), tidelog.get(key, ABSENT), inner) for key, inner in paths.items()]
    return [found for pair in pairs for found in differences(*pair, context)]


class Row:
    def __init__(self, number, line):
        self.place = f"{PAGE.name}:{number}"
        self.line = line
        requests, facts, fields, self.kafka, self.tidelog, self.action, reason = map(str.strip, line.split("|")[1:-1])
        assert self.action in ACTIONS and reason, f"{self.place} needs one of {ACTIONS}, and a reason"
        self.versions = dict(map(versions, requests.split(", ")))
        self.facts = [set(fact.split(" or ")) for fact in facts.replace("`", "").split(", ") if fact]
        endings = [re.escape(field).replace(r"\*", r"[^\]]*") for field in quoted(fields)]
        self.fields = re.compile(rf".*\.({'|'.join(endings)})")

    def lists(self, request, difference):
        facts = request.facts | difference.context
        return (
            request.version in self.versions.get(request.api, [])
            and all(choices & facts for choices in self.facts)
            and self.fields.fullmatch(difference.path)
            and allows(self.kafka, difference.kafka)
            and allows(self.tidelog, difference.tidelog)
        )


def versions(request):
    """Reads `Fetch`, `Fetch 4-12` or `Fetch 13+`."""
    api, first, last = re.fullmatch(r"(\w+)(?: (\d+)(?:-(\d+)|\+))?", request).groups()
    return api, range(int(first or 0), int(last or 1_000) + 1)


def quoted(cell):
    return re.findall("`([^`]+)`", cell)


def allows(cell, value):
    return cell == "any" or value in quoted(cell) or (cell == "0 or more" and value.isdigit())


def read_rows():
    rows = []
    header = None
    for number, line in enumerate(PAGE.read_text().splitlines(), 1):
        if not line.startswith("|"):
            header = None
        elif header is None:
            header = line
        elif header == HEADER and not line.startswith("|---"):
            rows.append(Row(number, line))
    return rows
