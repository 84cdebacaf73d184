"""A pod's program: writes new keys through the client Service, and prints what became of each."""

import base64
import http.client
import itertools
import json
import time
import urllib.request

if __name__ == "__main__":
    for number in itertools.count():
        key = f"key-{number}"
        body = json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()
        try:
            urllib.request.urlopen("http://trouped-client:2379/v3/kv/put", body, timeout=2).close()
        except (OSError, http.client.HTTPException) as error:
            print("failed", key, error, flush=True)  # noqa: T201
        else:
            print("acknowledged", key, time.monotonic(), flush=True)  # noqa: T201
        time.sleep(0.1)
