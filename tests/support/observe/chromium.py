"""A headless Chromium, driven over its debugging pipe without a port or a library."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Self

from tests.support.readable import readable
from trouped.pytest_trouped.member import process_tree

NAMES: Final = ("chromium", "chromium-browser", "google-chrome", "chrome")
ANSWER_SECONDS: Final = 60.0
NETWORK_CHANGED: Final = "net::ERR_NETWORK_CHANGED"
_AIM: Final = """element => {
    element.scrollIntoView({block: 'center'});
    const box = element.getBoundingClientRect();
    self.hasMissed = false;
    self.aim = new AbortController();
    addEventListener('click', event => {
        self.aim.abort();
        const hasMoved = element.isConnected && element.getBoundingClientRect().y !== box.y;
        self.hasMissed = hasMoved && !element.contains(event.target);
        if (self.hasMissed) { event.preventDefault(); event.stopPropagation(); }
    }, {capture: true, signal: self.aim.signal});
    return [box.x + box.width / 2, box.y + box.height / 2];
}"""


def chromium() -> str | None:
    """Return the path of this machine's Chromium, or None if it is not installed."""
    return next((path for name in NAMES if (path := shutil.which(name))), None)


class Browser:
    """A browser with one page. A context manager; `problems` collects the page's errors."""

    def __init__(self) -> None:
        self._folder = tempfile.mkdtemp(prefix="chromium-")
        self._environ = dict(os.environ)
        self._number = 0
        self._buffer = b""
        self._is_load_aborted = False
        self.problems: list[str] = []

    def with_certificate(self, authority: Path, cert: Path, key: Path) -> Self:
        """Before the start, import a CA and a client certificate as the manual describes."""
        home = Path(self._folder)
        self._environ["HOME"] = self._folder
        (home / ".pki/nssdb").mkdir(parents=True)
        store = ["-d", "sql:.pki/nssdb"]
        export = ["-in", str(cert), "-inkey", str(key), "-out", "user.p12", "-passout", "pass:x"]
        for command in (
            ["openssl", "pkcs12", "-export", *export],
            ["certutil", *store, "-N", "--empty-password"],
            ["certutil", *store, "-A", "-n", "trouped", "-t", "C,,", "-i", str(authority)],
            ["pk12util", *store, "-i", "user.p12", "-W", "x"],
        ):
            subprocess.run(command, cwd=home, check=True, capture_output=True)
        # A headless browser cannot ask which certificate to present.
        choice = {
            "auto_select_certificate": {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}
        }
        (home / "Default").mkdir()
        preferences = {"profile": {"content_settings": {"exceptions": choice}}}
        (home / "Default/Preferences").write_text(json.dumps(preferences))
        return self

    def __enter__(self) -> Self:
        binary = chromium()
        assert binary is not None
        orders, self._commands = os.pipe()
        self._answers, answers = os.pipe()
        command = [binary, "--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"]
        command += ["--disable-background-networking", "--disable-component-update"]
        command += ["--disable-auto-reload"]  # or else it races with `open` after an aborted load
        command += ["--host-resolver-rules=MAP *.example 127.0.0.1", "--no-proxy-server"]
        command += [f"--user-data-dir={self._folder}", "--remote-debugging-pipe", "about:blank"]
        self._process = subprocess.Popen(
            ["bash", "-c", f'exec "$@" 3<&{orders} 4>&{answers}', "bash", *command],
            env=self._environ,
            pass_fds=(orders, answers),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(orders)
        os.close(answers)
        self._session = ""
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        attached = self._call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self._call(f"{domain}.enable")
        return self

    def begin(self, width: int = 1440, height: int = 900, *, dark: bool = False) -> None:
        """Close the current page and reset the browser, with a window of this size."""
        self.open("about:blank")
        self.until("location.href === 'about:blank'")
        self.resize(width, height)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self._call("Emulation.setEmulatedMedia", features=[scheme])
        self.problems.clear()
        self.requests.clear()

    def __exit__(self, *_: object) -> None:
        os.close(self._commands)  # ends the browser
        try:
            self._process.wait(60)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        os.close(self._answers)
        shutil.rmtree(self._folder, ignore_errors=True)

    def pids(self) -> list[int]:
        """Return the browser's process IDs."""
        return process_tree(self._process.pid)

    def resize(self, width: int, height: int) -> None:
        """Set the window's size in pixels."""
        self._call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )

    def preload(self, script: str) -> None:
        """Run a script in every later page, before the page's own."""
        self._call("Page.addScriptToEvaluateOnNewDocument", source=script)

    def open(self, url: str) -> None:
        """Go to a page, and wait until it has loaded.

        Chromium aborts pending requests when another test changes the network interfaces. If that
        hits the page or one of its scripts or stylesheets, the page is loaded again.
        """
        deadline = time.monotonic() + ANSWER_SECONDS
        while True:
            self._is_load_aborted = False
            error = self._call("Page.navigate", url=url).get("errorText")
            self.until("document.readyState === 'complete'")
            if error != NETWORK_CHANGED and not self._is_load_aborted:
                return
            assert time.monotonic() < deadline, f"every load of {url} is aborted: {self.problems}"
            self.open("about:blank")  # or else a URL with a fragment would only scroll

    def evaluate(self, expression: str, *, awaits: bool = False) -> Any:
        """Return the value of a JavaScript expression."""
        found = self._call(
            "Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=awaits
        )
        assert "exceptionDetails" not in found, found["exceptionDetails"]
        return found["result"].get("value")

    def until(self, expression: str, seconds: float = 60.0) -> float:
        """Wait until an expression holds; return how long it took."""
        began = time.monotonic()
        while not self.evaluate(expression):
            assert time.monotonic() - began < seconds, (
                f"not within {seconds} s: {expression}; the page's problems: {self.problems}"
            )
            time.sleep(0.02)
        return time.monotonic() - began

    def check_no_problems(self) -> None:
        """Fail if the page had a problem. After a 503 from a busy actor, the page asks again."""
        assert all("status of 503" in problem for problem in self.problems), self.problems

    def press(self, key: str) -> None:
        """Press and release a key."""
        code = {"Enter": 13, "Escape": 27, "ArrowDown": 40, "ArrowUp": 38, "Tab": 9}.get(key, 0)
        text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
        fields = {"key": key, "windowsVirtualKeyCode": code}
        self._call("Input.dispatchKeyEvent", type="keyDown", text=text, **fields)
        self._call("Input.dispatchKeyEvent", type="keyUp", **fields)

    def click(self, selector: str) -> None:
        """Wait for an element, scroll to it, and click its centre with the mouse.

        Findings move the page as they come and go. A click that misses for that reason is repeated.
        """
        element = f"document.querySelector({json.dumps(selector)})"
        while True:
            self.until(f"Boolean({element})")
            x, y = self.evaluate(f"({_AIM})({element})")
            for kind in ("mousePressed", "mouseReleased"):
                self._call(
                    "Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1
                )
            if not self.evaluate("self.aim?.abort(), self.hasMissed"):
                return

    def screenshot(self, path: Path) -> None:
        """Save a screenshot of the window as PNG."""
        data = self._call("Page.captureScreenshot", format="png")["data"]
        path.write_bytes(base64.b64decode(data))

    def _call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._number += 1
        order: dict[str, Any] = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            order["sessionId"] = self._session
        os.write(self._commands, json.dumps(order).encode() + b"\0")
        return self._read(lambda message: message.get("id") == self._number)

    def _read(self, wanted: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
        deadline = time.monotonic() + ANSWER_SECONDS
        while True:
            while b"\0" in self._buffer:
                line, _, self._buffer = self._buffer.partition(b"\0")
                message: dict[str, Any] = json.loads(line)
                self._note(message)
                if wanted(message):
                    assert "error" not in message, message["error"]
                    result: dict[str, Any] = message["result"]
                    return result
            left = max(0.0, deadline - time.monotonic())
            ready = readable([self._answers], left)
            assert ready, "the browser does not answer"
            data = os.read(self._answers, 1 << 20)
            assert data, "the browser has ended"
            self._buffer += data

    def _note(self, message: dict[str, Any]) -> None:
        parameters = message.get("params", {})
        if message.get("method") == "Runtime.exceptionThrown":
            self.problems.append(str(parameters["exceptionDetails"]))
        elif message.get("method") == "Log.entryAdded":
            if NETWORK_CHANGED not in (text := str(parameters["entry"]["text"])):
                self.problems.append(text)  # except for network changes, which other tests cause
        elif message.get("method") == "Network.loadingFailed":
            if parameters["errorText"] == NETWORK_CHANGED and parameters["type"] != "Fetch":
                self._is_load_aborted = True
        elif message.get("method") == "Network.requestWillBeSent":
            self.requests.append(parameters["request"]["url"])

    @property
    def requests(self) -> list[str]:
        """The URLs that the page has requested."""
        found: list[str] = self.__dict__.setdefault("_requests", [])
        return found
