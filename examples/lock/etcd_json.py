"""A minimal client of etcd's JSON API. Like many clients, it retries when etcd is unavailable."""

import json
import time
from base64 import b64decode, b64encode
from http import HTTPStatus
from http.client import HTTPConnection

ATTEMPTS = 5


def encode(text):
    """Encode a key or a value for the JSON API."""
    return b64encode(text.encode()).decode()


class Etcd:
    """A client of one member, given as host:port."""

    def __init__(self, endpoint):
        self.endpoint = endpoint

    def call(self, path, **request):
        """Send a request, and return the response."""
        for _ in range(ATTEMPTS):
            connection = HTTPConnection(self.endpoint, timeout=30)
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            response = connection.getresponse()
            body = json.load(response)
            connection.close()
            if response.status == HTTPStatus.OK:
                return body
            if response.status != HTTPStatus.SERVICE_UNAVAILABLE:
                break
            time.sleep(0.05)
        raise RuntimeError(body["message"])

    def get(self, key):
        """Return a key's value, or None."""
        kvs = self.call("kv/range", key=encode(key)).get("kvs")
        return b64decode(kvs[0]["value"]).decode() if kvs else None
