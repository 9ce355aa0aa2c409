"""The limits on the size and the nesting of a call, which the sender checks before it sends."""

from liferaft.errors import InvalidArgument
from liferaft.rpc.wire.buffers import CallFrame, outline_of
from liferaft.rpc.wire.codec import mark_as_call_error
from liferaft.rpc.wire.nesting import NESTING_MAX, UNCHECKED_BYTES_MAX, is_nested_too_deep


def check_call(method: str, frame: CallFrame, frame_bytes_max: int) -> None:
    """Raise `InvalidArgument` for a call that the server would reject by closing the connection."""
    if len(frame) > frame_bytes_max:
        raise too_large(method, frame, frame_bytes_max)
    check_nesting(method, frame)


def check_nesting(method: str, frame: CallFrame) -> None:
    """Raise `InvalidArgument` for a call that is nested too deeply for the server's decoder."""
    if len(frame) > UNCHECKED_BYTES_MAX and is_nested_too_deep(outline_of(frame)):
        text = f"{method}: the arguments are nested more than {NESTING_MAX} deep"
        raise mark_as_call_error(InvalidArgument(text))


def too_large(method: str, frame: CallFrame, frame_bytes_max: int) -> InvalidArgument:
    """Return the error for a call that exceeds the frame limit."""
    text = f"the arguments have {excess_text(len(frame), frame_bytes_max)}"
    return mark_as_call_error(InvalidArgument(f"{method}: {text}"))


def excess_text(size_bytes: int, frame_bytes_max: int) -> str:
    """Return the end of the error message for a call or a result that is too large."""
    return (
        f"{size_bytes} bytes; {frame_bytes_max} are allowed. Send the data as a stream"
        " (Iterator[bytes]), or serve the object with limits=liferaft.Limits(frame_bytes_max=...)"
    )
