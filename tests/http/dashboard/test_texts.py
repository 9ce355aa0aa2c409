"""Long stored texts in a list, and the request for the whole of one."""

import pytest
from starlette.exceptions import HTTPException

from liferaft.http.dashboard.texts import StoredText, shortened


def test_the_whole_of_a_text_is_never_that_of_its_successor() -> None:
    texts = [StoredText("abc", 3), StoredText("abcd", 3)]
    short, long = shortened(texts, "keys?after=", None)
    digest = long["path"].removeprefix("keys?after=&whole=")

    assert ("abc", "abc", 4) == (short, long["start"], long["length"])
    assert "abcd" == shortened(texts, "", digest)
    with pytest.raises(HTTPException, match="changed or deleted"):
        shortened([StoredText("abce", 3)], "", digest)
