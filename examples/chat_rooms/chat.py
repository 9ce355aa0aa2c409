"""Chat rooms: each room is an actor, and each copy of this application is also a worker."""

from collections.abc import AsyncIterator

from fastapi import FastAPI
from fastapi.sse import EventSourceResponse
from fastapi.staticfiles import StaticFiles
from pydantic import PositiveInt

import liferaft

Line = tuple[str, str]  # a name and a text
Excerpt = tuple[int, list[Line]]  # the index of the first line, and the lines


class Room:
    def __init__(self) -> None:
        self.lines: liferaft.History[Line] = liferaft.History()

    async def say(self, name: str, text: str) -> None:
        self.lines.append((name[:30], text[:500]))

    @liferaft.query
    async def recent(self, before: int | None) -> Excerpt:
        start = max(0, (len(self.lines) if before is None else before) - 100)
        return start, await self.lines.aread(start, before)


rooms = liferaft.Actors(Room)
app = FastAPI(lifespan=lambda _: liferaft.Worker([Room]))


@app.post("/rooms/{room}")
async def say(room: str, line: Line) -> None:
    await rooms[room].say(*line)


@app.get("/rooms/{room}", response_class=EventSourceResponse)
async def follow(room: str, before: PositiveInt | None = None) -> AsyncIterator[Excerpt]:
    async for excerpt in liferaft.watch(rooms[room].recent, before):
        yield excerpt


app.mount("/", StaticFiles(directory="static", html=True))
