"""Values in EDN, the notation of Clojure, which Jepsen and Porcupine use.

The parser supports nil, true, false, numbers, strings, keywords (which become strings), vectors,
lists and sets (which become lists) and maps. Values are parsed and never evaluated.
"""

import math
import re
from typing import Final

from tools.check.history import HistoryError

DEPTH_MAX: Final = 64
"""Maximum nesting depth of a value. It prevents the recursive parser from overflowing the stack."""

DIGITS_MAX: Final = 1000
"""Maximum number of characters in a number. Python refuses integers with more than 4,300 digits."""

_SPACE: Final = re.compile(r"[\s,]*")
_ATOM: Final = re.compile(r'[^\s,\[\](){}"]+')
_WHOLE: Final = re.compile(r"[+-]?[0-9]+N?")
_DECIMAL: Final = re.compile(r"[+-]?[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?M?")
_TEXT: Final = re.compile(r'"((?:[^"\\]|\\.)*+)"', re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPES: Final = {"t": "\t", "r": "\r", "n": "\n", "b": "\b", "f": "\f", "\\": "\\", '"': '"'}
_CLOSING: Final = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_CONSTANTS: Final = {"nil": None, "true": True, "false": False}


def decode_line(text: bytes, line: int) -> str:
    """Return the line as text; raises `HistoryError` if it is not UTF-8."""
    try:
        return text.decode()
    except UnicodeDecodeError as error:
        raise HistoryError(f"{error}: expected UTF-8", line=line) from error


def read_value(text: str, *, line: int) -> object:
    """Parse `text` as one EDN value; raise `HistoryError` unless it contains exactly one."""
    reader = _Reader(text, line)
    value = reader.value(DEPTH_MAX)
    reader.skip_space()
    if reader.position < len(text):
        raise reader.error("the end of the line")
    return value


class _Reader:
    """Parses the values of one line."""

    def __init__(self, text: str, line: int) -> None:
        self.position = 0
        self._text = text
        self._line = line

    def skip_space(self) -> None:
        """Skip white space and commas, which are white space in EDN."""
        match = _SPACE.match(self._text, self.position)
        assert match is not None
        self.position = match.end()

    def error(self, expected: str) -> HistoryError:
        """Return a `HistoryError` that says what the parser expected at the current column."""
        found = self._text[self.position : self.position + 20]
        return HistoryError(
            f"expected {expected} at column {self.position + 1}"
            f"{f', not {found!r}' if found else ', but the line ends'}",
            line=self._line,
        )

    def value(self, depth: int) -> object:
        """Parse one value, which may be nested at most `depth` levels deep."""
        self.skip_space()
        if depth < 0:
            raise HistoryError(
                f"values are nested too deeply: the limit is {DEPTH_MAX} levels",
                line=self._line,
            )
        opening = self._text[self.position : self.position + 1]
        if self._text.startswith("#{", self.position):
            return self._parts("#{", depth)
        if opening == "{":
            return self._map(depth)
        if opening in ("[", "("):
            return self._parts(opening, depth)
        return self._quoted() if opening == '"' else self._atom()

    def _parts(self, opening: str, depth: int) -> list[object]:
        self.position += len(opening)
        closing = _CLOSING[opening]
        parts: list[object] = []
        self.skip_space()
        while not self._text.startswith(closing, self.position):
            if self.position >= len(self._text):
                raise self.error(closing)
            parts.append(self.value(depth - 1))
            self.skip_space()
        self.position += 1
        return parts

    def _map(self, depth: int) -> dict[str, object]:
        begin = self.position
        parts = self._parts("{", depth)
        if len(parts) % 2:
            self.position = begin
            raise self.error("a map with a value for each key")
        names = [part if isinstance(part, str) else repr(part) for part in parts[::2]]
        if len(set(names)) < len(names):
            self.position = begin
            raise self.error("a map with each key once")
        return dict(zip(names, parts[1::2], strict=True))

    def _quoted(self) -> str:
        match = _TEXT.match(self._text, self.position)
        if match is None:
            raise self.error('a string that ends with "')
        text = _ESCAPE.sub(self._unescaped, match[1])
        self.position = match.end()
        return text

    def _unescaped(self, escape: re.Match[str]) -> str:
        code = escape[1]
        if len(code) == 5:
            character = chr(int(code[1:], 16))
            # Half of a surrogate pair is not a character, and could not be printed.
            if not "\ud800" <= character <= "\udfff":
                return character
        elif code in _ESCAPES:
            return _ESCAPES[code]
        raise self.error(f"a string without {escape[0]}")

    def _atom(self) -> object:
        match = _ATOM.match(self._text, self.position)
        atom = match[0] if match else ""
        value: object = None
        if atom in _CONSTANTS:
            value = _CONSTANTS[atom]
        elif atom.startswith(":") and len(atom) > 1:
            value = atom[1:]
        elif len(atom) > DIGITS_MAX:
            raise self.error(f"a number of at most {DIGITS_MAX} digits")
        elif _WHOLE.fullmatch(atom):
            value = int(atom.removesuffix("N"))
        elif _DECIMAL.fullmatch(atom) and math.isfinite(float(atom.removesuffix("M"))):
            value = float(atom.removesuffix("M"))
        else:
            raise self.error("a value: nil, true, false, a number, a string, a keyword, [ or {")
        self.position += len(atom)
        return value
