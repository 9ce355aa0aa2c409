"""The media types of the files of web pages."""

import mimetypes


def register_media_types() -> None:
    """Set the types that a browser checks, for this whole process.

    Python reads them from the registry of Windows, where other programs may have made `.js`
    text/plain. A browser then refuses to run the scripts.
    """
    mimetypes.add_type("text/javascript", ".js")
    mimetypes.add_type("text/css", ".css")
    mimetypes.add_type("image/svg+xml", ".svg")
