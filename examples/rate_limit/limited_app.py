"""A Flask application whose gunicorn workers share one rate limit for each user."""

import os

from flask import Flask

from liferaft.recipes import RateLimit

app = Flask(__name__)

# Each worker process connects at its first request, also with `gunicorn --preload`.
limit = RateLimit("search", 20, per=3600)


@app.get("/search/<user>")
def search(user: str) -> tuple[str, int]:
    """Answer 20 requests of a user in an hour."""
    if not limit.allow(user[:100]):
        return "too many requests\n", 429
    return f"answered by process {os.getpid()}\n", 200
