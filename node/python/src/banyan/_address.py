"""Where the node is, and which token opens it."""

import os
import re
from pathlib import Path
from urllib.parse import urlsplit

from ._types import File

SERVICE_FOLDER = "/run/banyan"


def _checked(address: str) -> str:
    """The URL or the path that `address` means. Raises ValueError if no node can be there."""
    if re.fullmatch(r"[^/]+:\d+/?", address):
        address = f"http://{address}"
    if "://" not in address:
        return os.path.expanduser(address)
    url = urlsplit(address)
    # Asking for the port checks it.
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0 or "?" in address or "#" in address:
        raise ValueError(
            "a node's address is the path of its socket, or the http://HOST:PORT of its --http; "
            "Node() without one finds the node of this machine"
        )
    return address.rstrip("/")


def _own_socket(name: str) -> str:
    for runtime in (os.environ.get("XDG_RUNTIME_DIR", ""), f"/run/user/{os.geteuid()}"):
        if os.path.isabs(runtime) and os.path.isdir(runtime):
            return f"{runtime}/banyan/{name}"
    return f"/tmp/banyan-{os.geteuid()}/{name}"


class Address:
    """The node that the program or its environment names, or else the one that the `banyan` command would talk to."""

    def __init__(self, address: File | None, token: str | None) -> None:
        named = os.fspath(address or "") or os.environ.get("BANYAN_URL") or os.environ.get("BANYAN_SOCKET")
        self._named = _checked(named) if named else None
        self.is_url = "://" in (self._named or "")
        self._socket_name = f"{os.environ.get('BANYAN_MESH') or 'default'}.sock"
        self._token = (token or os.environ.get("BANYAN_TOKEN") or "").strip() or None
        self.token_file = os.environ.get("BANYAN_TOKEN_FILE") if self.is_url and not self._token else None

    def _places(self) -> list[str]:
        if self._named:
            return [self._named]
        return [_own_socket(self._socket_name), f"{SERVICE_FOLDER}/{self._socket_name}"]

    def __str__(self) -> str:
        # A URL may hold the password of a proxy.
        return " or ".join(re.sub(r"://[^/]*@", "://", place) for place in self._places())

    def find(self) -> str:
        """The URL or the socket to try now."""
        *earlier, last = self._places()
        return next(filter(os.path.exists, earlier), last)

    def hint(self) -> str:
        """What to do if no node answers."""
        if self.is_url:
            return "start one with `banyan run --http IP:PORT --http-token-file FILE`"
        return "start one with `banyan run`; another user's node needs --socket-group, or BANYAN_URL and a token"

    def token(self) -> str | None:
        """The token to send now. Its file is read each time, and may be empty or gone while it is replaced."""
        if self.token_file:
            try:
                words = re.sub(r"(?<!\S)#.*", "", Path(self.token_file).read_text("utf-8-sig")).split()
            except OSError:
                if self._token is None:
                    raise
            else:
                self._token = words[0] if words else self._token
        return self._token if self.is_url else None
