"""The error for a user's module or constructor that fails while a process starts."""

import traceback

from liferaft.errors import ConfigurationError


def failed_to_load(message: str, cause: BaseException) -> ConfigurationError:
    """Return an error whose note is the traceback of `cause`, from the user's first frame on."""
    frames = cause.__traceback__
    while frames is not None:
        package = frames.tb_frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in ("liferaft", "importlib"):
            break
        frames = frames.tb_next
    error = ConfigurationError(message)
    # A syntax error has no frame, but names its file and line.
    if frames is not None or isinstance(cause, SyntaxError):
        error.add_note("".join(traceback.format_exception(type(cause), cause, frames)).rstrip())
    return error
