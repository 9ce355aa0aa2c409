"""Chat rooms: each room is an actor, and each copy of this application is also a worker."""

from collections.abc import AsyncIterator

from fastapi import FastAPI
from fastapi.sse import EventSourceResponse
from fastapi.staticfiles import StaticFiles

import liferaft


class Room:
    def __init__(self) -> None:
        self.lines: list[tuple[str, str]] = []

    async def say(self, name: str, text: str) -> None:
        self.lines = [*self.lines[-99:], (name[:30], text[:500])]  # A state has at most 1 MiB.

    @liferaft.query
    async def recent(self) -> list[tuple[str, str]]:
        return self.lines


rooms = liferaft.Actors(Room)
app = FastAPI(lifespan=lambda _: liferaft.Worker([Room]))


@app.post("/rooms/{room}")
async def say(room: str, line: tuple[str, str]) -> None:
    await rooms[room].say(*line)


@app.get("/rooms/{room}", response_class=EventSourceResponse)
async def follow(room: str) -> AsyncIterator[list[tuple[str, str]]]:
    async for lines in liferaft.watch(rooms[room].recent):
        yield lines


app.mount("/", StaticFiles(directory="static", html=True))
