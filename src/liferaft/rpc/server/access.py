"""Access control: bearer tokens with roles."""

import hashlib
import hmac
import logging
import secrets
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.rpc.protocol.dispatch import Roles

logger = logging.getLogger("liferaft.rpc")

TOKEN_CHARACTERS_MIN: Final = 16
"""Minimum length of a token, so that it cannot be guessed. `new_token` returns 43 characters."""
TOKEN_CHARACTERS_MAX: Final = 4_096


def new_token() -> str:
    """Return a random token: 256 bits, as letters, digits, - and _."""
    return secrets.token_urlsafe(32)


def read_token(path: str | Path) -> str:
    """Return the token in a file, without the line end; raises `ConfigurationError`."""
    try:
        return Path(path).read_text(encoding="ascii").strip()
    except (OSError, UnicodeDecodeError):
        raise ConfigurationError(f"the token in {path} cannot be read") from None


class Tokens:
    """The tokens that a server accepts, and the roles of each.

    Tokens are stored as digests, compared in constant time, and never shown in messages.
    """

    def __init__(self, roles_by_token: Mapping[str, Collection[str]]) -> None:
        """Store the tokens. Raises `ConfigurationError` if a token is too short or too long."""
        self._roles = _digested(roles_by_token)
        self._path: Path | None = None
        self._state: object = None

    def __repr__(self) -> str:
        return f"<{len(self._roles)} tokens>"

    @staticmethod
    def from_file(path: str | Path) -> "Tokens":
        """Read tokens from a JSON file, {"token": ["role", ...]}, and reload it on changes.

        If the file cannot be read later, the previous tokens stay valid. Raises
        `ConfigurationError`.
        """
        tokens = Tokens(_read(Path(path)))
        tokens._path = Path(path)
        tokens._state = _state_of(Path(path))
        return tokens

    def roles_of(self, token: str) -> Roles | None:
        """Return the roles of a token, None for an unknown one.

        The comparison takes constant time, so its timing reveals nothing about valid tokens.
        """
        self._read_again()
        digest = _digest(token)
        found: Roles | None = None
        for known, roles in self._roles.items():
            if hmac.compare_digest(known, digest):
                found = roles
        return found

    def _read_again(self) -> None:
        if self._path is None or (state := _state_of(self._path)) == self._state:
            return
        self._state = state
        try:
            self._roles = _digested(_read(self._path))
        except ConfigurationError as error:
            logger.warning("%s; the previous tokens stay valid", error)


def _digest(token: str) -> bytes:
    # A token from a file or a Kubernetes secret often ends in a newline.
    return hashlib.sha256(token.strip().encode("utf-8", "surrogatepass")).digest()


def _digested(roles_by_token: Mapping[str, Collection[str]]) -> dict[bytes, Roles]:
    for token, roles in roles_by_token.items():
        if not TOKEN_CHARACTERS_MIN <= len(token.strip()) <= TOKEN_CHARACTERS_MAX:
            raise ConfigurationError(
                f"a token has {len(token.strip())} characters: give {TOKEN_CHARACTERS_MIN} to "
                f"{TOKEN_CHARACTERS_MAX}, such as `liferaft certs token` makes"
            )
        if isinstance(roles, str):
            raise ConfigurationError("the roles of a token must be a list, not a string")
    return {_digest(token): frozenset(roles) for token, roles in roles_by_token.items()}


def _read(path: Path) -> dict[str, list[str]]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, list[str]])
    except OSError as error:
        raise ConfigurationError(f"the tokens in {path} cannot be read: {error.strerror}") from None
    except msgspec.DecodeError:
        # Hide the decoder's message, because it might quote a part of a token.
        text = f'{path} holds no tokens: write {{"token": ["role", ...], ...}} as JSON'
        raise ConfigurationError(text) from None


def _state_of(path: Path) -> object:
    try:
        found = path.stat()
    except OSError:
        return None
    return (found.st_ino, found.st_size, found.st_mtime_ns)
