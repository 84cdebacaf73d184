"""What etcd 3.7.1 answered to JSON clients: requests in their order, each with its answer.

`pytest tests/compat/differential/test_json.py --rewrite` asks them again of the etcd in ETCD_3_7.
"""

from __future__ import annotations

import http.client
import json
import re
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final

RECORDED: Final = Path(__file__).parents[2] / "testdata" / "json" / "etcd-3.7.1.json"
# What is of one member or one moment, not of the request.
_OWN: Final = re.compile(
    r'"(cluster_id|member_id|raft_term|leader|dbSize|dbSizeInUse|raftIndex|raftAppliedIndex|raftTerm|'
    r'hash|name|ID|token|storageVersion)":("[^"]*"|\d+)|"(peerURLs|clientURLs)":\[[^]]*\]'
)
_LEFT: Final = re.compile(r'"TTL":"\d+"(?=,"grantedTTL")')  # by the second
# Where in a body etcd found what it refuses: trouped says only what that is.
_PLACE: Final = re.compile(r"(?<!proto:) \(line \d+:\d+\)|\(line \d+:\d+\): ")
_HEADERS: Final = (
    "Access-Control-Allow-Headers",
    "Access-Control-Allow-Methods",
    "Access-Control-Allow-Origin",
    "Allow",
    "Content-Type",
    "Grpc-Metadata-Content-Type",
    "Location",
    "Transfer-Encoding",
    "Www-Authenticate",
    "X-Content-Type-Options",
)
"""Of an answer: the ones that clients go by."""
_TOKEN: Final = re.compile(r'"token":"([^"]*)"')


@dataclass(frozen=True)
class Exchange:
    """A request and its answer. `{token}` in a header is what the last one to authenticate got."""

    verb: str
    path: str
    headers: dict[str, str]
    body: str
    status: int = 0
    answer: str = ""
    answer_headers: dict[str, str] = field(default_factory=dict)

    def asked_of(self, endpoint: str, token: str = "") -> Exchange:
        """Ask again, of another server."""
        link = http.client.HTTPConnection(endpoint, timeout=60)
        try:
            headers = {name: text.format(token=token) for name, text in self.headers.items()}
            link.request(self.verb, self.path, self.body.encode(), headers)
            answer = link.getresponse()
            found = {name: text for name in _HEADERS if (text := answer.getheader(name))}
            text = answer.read().decode()
            return replace(self, status=answer.status, answer=text, answer_headers=found)
        finally:
            link.close()

    @property
    def told(self) -> tuple[int, dict[str, str], list[Any]]:
        """Status, headers and answer without what is of one member; JSON as values."""
        return self.status, self.answer_headers, plain(self.answer)


def plain(answer: str) -> list[Any]:
    """Return the lines of an answer without what is of one member."""
    text = answer.replace("\xa0", " ")  # Go's protobuf has either, build by build
    text = _LEFT.sub('"left":0', _OWN.sub('"own":0', _PLACE.sub("", text)))
    lines = text.splitlines()
    values = [json.loads(line) if line[:1] == "{" else line for line in lines]
    for value in values:
        if isinstance(value, dict) and "members" in value:
            value["members"].sort(key=str)  # etcd sorts them by id
    return values


def ask_all(endpoint: str, exchanges: list[Exchange]) -> list[Exchange]:
    """Ask a server all of it, in this order."""
    found, token = [], ""
    for exchange in exchanges:
        found.append(exchange.asked_of(endpoint, token))
        if told := _TOKEN.search(found[-1].answer):
            token = told[1]
    return found


def recorded() -> list[Exchange]:
    """Return all that was asked."""
    return [Exchange(**fields) for fields in json.loads(RECORDED.read_text())]


def record(exchanges: list[Exchange]) -> None:
    """Keep other answers."""
    lines = (json.dumps(asdict(exchange), ensure_ascii=False) for exchange in exchanges)
    RECORDED.write_text("[\n" + ",\n".join(lines) + "\n]\n")
