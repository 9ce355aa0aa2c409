"""Long stored texts. A list has only their beginnings, and the page asks for the rest of one.

The request for the rest repeats that for the list, with a digest of the text. So it works for each
list, needs no memory in the dashboard, and cannot return a text that has replaced the one shown.
"""

import hashlib
from typing import Final

import msgspec
from starlette.exceptions import HTTPException

TEXT_CHARACTERS_MAX: Final = 200


class StoredText:
    """A text of which a list shows the first `characters_max` characters."""

    def __init__(self, text: str, characters_max: int = TEXT_CHARACTERS_MAX) -> None:
        self.text: Final = text
        self.characters_max: Final = characters_max


def shortened(result: object, path: str, wanted: str | None) -> object:
    """Return the `result` of a request for `path`, or only its text with the digest `wanted`.

    Each long `StoredText` becomes its `start`, its `length`, and the `path` of the whole text.
    """
    texts = {}

    def shorten(stored: StoredText) -> object:
        text = stored.text
        if len(text) <= stored.characters_max:
            return text
        digest = hashlib.sha256(text.encode()).hexdigest()
        texts[digest] = text
        start = text[: stored.characters_max]
        return {"start": start, "length": len(text), "path": f"{path}&whole={digest}"}

    plain = msgspec.to_builtins(result, enc_hook=shorten)
    if wanted is None:
        return plain
    if wanted not in texts:
        raise HTTPException(409, "this text has just been changed or deleted")
    return texts[wanted]
