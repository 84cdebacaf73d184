"""JavaScript expressions about the status page, and steps that several of its tests take."""

from __future__ import annotations

import json

from tests.support.observe.chromium import Browser


def count(selector: str) -> str:
    """An expression for the number of matching elements."""
    return f"document.querySelectorAll({json.dumps(selector)}).length"


def texts(selector: str) -> str:
    """An expression for the list of the matching elements' texts."""
    return f"[...document.querySelectorAll({json.dumps(selector)})].map(one => one.textContent)"


def shows(selector: str, text: str) -> str:
    """An expression for whether a matching element contains a text."""
    return f"{texts(selector)}.some(one => one.includes({json.dumps(text)}))"


def in_view(selector: str) -> str:
    """An expression for the number of matching elements that need no scrolling to be read."""
    return f"""[...document.querySelectorAll({json.dumps(selector)})].filter(one => {{
        const box = one.getBoundingClientRect(), x = box.x + box.width / 2;
        const isOnTop = y => one.contains(document.elementFromPoint(x, y));
        return isOnTop(box.top + 2) && isOnTop(box.bottom - 2);
    }}).length"""


def fill(browser: Browser, field: str, value: str) -> None:
    """Set the value of the input with this ID."""
    browser.evaluate(f"document.getElementById('{field}').value = {json.dumps(value)}")


def open_section(browser: Browser, name: str) -> None:
    """Follow the link to a section."""
    browser.click(f'#sections [href="#{name}"]')
    browser.until(f"location.hash === '#{name}'")


def sign_in(browser: Browser, **fields: str) -> None:
    """Wait for the sign-in form, fill these fields, and submit it."""
    browser.until("document.getElementById('sign-in')?.hidden === false")
    for name, value in fields.items():
        fill(browser, name, value)
    browser.evaluate("document.getElementById('password').focus()")
    browser.press("Enter")
