"""The vectors match this implementation and are up to date."""

import json

import pytest

from liferaft.errors import ProtocolError
from liferaft.rpc.wire.codec import decode_frame, encode
from tests.vectors.generate import DIRECTORY, FRAMES, INVALID, vectors


def test_the_files_are_up_to_date() -> None:
    for name, text in vectors().items():
        assert text == (DIRECTORY / name).read_text(encoding="utf-8"), (
            "regenerate them: python -m tests.vectors.generate"
        )


def test_every_frame_reads_as_it_was_written() -> None:
    listed = json.loads((DIRECTORY / "frames.json").read_text(encoding="utf-8"))
    for (_, frame), vector in zip(FRAMES, listed, strict=True):
        data = bytes.fromhex(vector["hex"])
        assert encode(frame) == data == encode(decode_frame(data))


@pytest.mark.parametrize(("name", "text"), INVALID)
def test_invalid_frames_are_refused(name: str, text: str) -> None:
    with pytest.raises(ProtocolError):
        decode_frame(bytes.fromhex(text))
