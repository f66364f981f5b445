"""Turns API keys into headers. A key never stays in a URL or in an invalid header, because logs show both."""

from __future__ import annotations

import base64
import re
import urllib.parse

USER_INFO = re.compile(r"(?<=://)([^/]*)@")
KEY_IN_QUERY = re.compile(r"(?<==)ak_[\w-]+")


def trim_key(key: str) -> str | None:
    """Removes what a file adds around a key. Raises ValueError if a header cannot hold the rest."""
    key = key.removeprefix("\ufeff").strip()
    if not key.isascii() or not key.isprintable():
        raise ValueError("key or ASSAY_API_KEY has several lines or an invalid character: pass only the key, ak_...")
    return key or None


def without_key(url: str) -> str:
    """Returns a URL without its user name and password, either of which may be a key, and with no key in its query."""
    return KEY_IN_QUERY.sub("ak_...", USER_INFO.sub("", url))


def authorization_of(url: str) -> dict[str, str]:
    """Returns the header for the user name and the password in a URL, if it has any."""
    found = USER_INFO.search(url)
    user, _, password = (found[1] if found else "").partition(":")
    if not user and not password:
        return {}
    pair = urllib.parse.unquote_to_bytes(f"{user.strip()}:{password.strip()}")
    return {"authorization": f"Basic {base64.b64encode(pair).decode()}"}
