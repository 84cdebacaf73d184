"""Recorded JSON gateway requests, in order, with the responses of etcd 3.7.1.

`pytest tests/compat/differential/test_json.py --rewrite` re-records them from the etcd in ETCD_3_7.
"""

import http.client
import json
import re
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final

RECORDED: Final = Path(__file__).parents[2] / "testdata" / "json" / "etcd-3.7.1.json"
# Fields that depend on the member or the time, not on the request.
_OWN: Final = re.compile(
    r'"(cluster_id|member_id|raft_term|leader|dbSize|dbSizeInUse|raftIndex|raftAppliedIndex|raftTerm|'
    r'hash|name|ID|token|storageVersion)":("[^"]*"|\d+)|"(peerURLs|clientURLs)":\[[^]]*\]'
    r'|"version":"3\.7\.\d+"'
)
_LEFT: Final = re.compile(r'"TTL":"\d+"(?=, ?"grantedTTL")')  # changes every second
# The position in etcd's parse errors, which trouped omits.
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
"""The response headers that clients depend on."""
_TOKEN: Final = re.compile(r'"token":"([^"]*)"')


@dataclass(frozen=True)
class Exchange:
    """A request and its response. `{token}` in a header stands for the latest auth token."""

    verb: str
    path: str
    headers: dict[str, str]
    body: str
    status: int = 0
    answer: str = ""
    answer_headers: dict[str, str] = field(default_factory=dict)

    def asked_of(self, endpoint: str, token: str = "") -> Exchange:
        """Send the request to `endpoint`, and return a copy with that server's response."""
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
        """The status, headers and parsed body, without member-specific values."""
        return self.status, self.answer_headers, plain(self.answer)


def plain(answer: str) -> list[Any]:
    """Parse the lines of a response, masking member-specific values."""
    text = answer.replace("\xa0", " ")  # Go's protobuf emits either, depending on the build
    text = _LEFT.sub('"left":0', _OWN.sub('"own":0', _PLACE.sub("", text)))
    lines = text.splitlines()
    values = [json.loads(line) if line[:1] == "{" else line for line in lines]
    for value in values:
        if isinstance(value, dict) and "members" in value:
            value["members"].sort(key=str)  # etcd sorts them by id
    return values


def ask_all(endpoint: str, exchanges: list[Exchange]) -> list[Exchange]:
    """Send all requests to a server in order, and return the new exchanges."""
    found, token = [], ""
    for exchange in exchanges:
        found.append(exchange.asked_of(endpoint, token))
        if match := _TOKEN.search(found[-1].answer):
            token = match[1]
    return found


def recorded() -> list[Exchange]:
    """Return the recorded exchanges."""
    return [Exchange(**fields) for fields in json.loads(RECORDED.read_text())]


def record(exchanges: list[Exchange]) -> None:
    """Replace the recorded exchanges."""
    lines = (json.dumps(asdict(exchange), ensure_ascii=False) for exchange in exchanges)
    RECORDED.write_text("[\n" + ",\n".join(lines) + "\n]\n")
