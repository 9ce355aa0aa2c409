"""A web application whose copies share their state without a database server."""

import argparse
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from tickets import Tickets

import liferaft


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Run the node as long as the application. The start does not wait for a leader."""
    async with liferaft.Node({"Tickets": Tickets}, config="node.toml") as node:
        app.state.node = node
        app.state.tickets = await node.astub(Tickets)
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/tickets/{buyer}")
async def buy(buyer: str) -> dict[str, int]:
    """Sell a ticket. The response is sent after a majority of the nodes has stored the sale."""
    return {"ticket": await app.state.tickets.buy(buyer)}


@app.get("/tickets")
async def sold() -> dict[str, dict[str, int]]:
    """List the tickets that all copies have sold."""
    return {"sold": await app.state.tickets.sold()}


@app.get("/health")
async def health() -> dict[str, str | bool]:
    """Fail if the node of this copy has ended."""
    node = app.state.node
    if not node.is_running:
        raise HTTPException(503, str(node.failure))
    return {"node": node.id, "is_leader": node.is_leader}


@app.exception_handler(liferaft.LiferaftError)
async def failed(_: Request, error: liferaft.LiferaftError) -> JSONResponse:
    """Report a failed call: 500 if the method raised an undeclared exception, otherwise 503."""
    status = 500 if isinstance(error, liferaft.RemoteError) else 503
    return JSONResponse({"detail": type(error).__name__}, status_code=status)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.epilog = "Set LIFERAFT_ID to n1, n2 or n3, and LIFERAFT_DATA to a directory."
    parser.add_argument("--port", type=int, default=8001, help="the port for HTTP")
    uvicorn.run(app, port=parser.parse_args().port)
