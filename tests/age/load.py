"""The clients of the age run. Each round uses a new key, whose state it deletes or lets expire."""

import contextlib
import multiprocessing
import os
import signal
import socket
import sys
from collections import deque
from collections.abc import Callable

import httpx

import liferaft
from liferaft import errors, recipes
from tests.age.classes import Auction, Cart, Seats

TIMEOUT = 60.0
YEAR = 365 * 86400.0
VISITORS = 5
"""Connected visitors. Each stays for 5 s, so it lives through a fork for a comparison."""
BURST = 30
"""Plain calls in a row. After the first few, a stub opens a line for them."""

BUSY = (
    TimeoutError,
    httpx.TimeoutException,
    errors.NoLeader,
    errors.OutcomeUnknown,
    errors.Overloaded,
)
"""A busy machine or a change of the leader can end a round with these errors."""

Rounds = dict[Callable[[str], None], float]
"""Functions that take a new key, with the seconds between their calls."""


class Load:
    """Clients that last for the whole run, clients that close, and clients that are killed."""

    def __init__(self, config: str, host: str, dashboard_token: str) -> None:
        self._config = config
        self._host = host
        self._token = dashboard_token
        self._client, self._served = _clients(config, host)
        self._seats = self._client.connect(Seats)
        self._auction = self._served.connect(Auction)
        self._carts = liferaft.Actors(Cart, cluster=self._client)
        self._session = recipes.Session(self._client, ttl=TIMEOUT)
        self._store = recipes.Store(self._client)
        self._jobs = recipes.Jobs[str]("mail", cluster=self._client)
        self._http = httpx.Client(headers={"Connection": "close"}, timeout=TIMEOUT, trust_env=False)
        self._visitors = deque[Seats]()
        # A new interpreter for each killed client would need more CPU time than all other load.
        self._forks = multiprocessing.get_context("forkserver")
        modules = [name for name in list(sys.modules) if name.startswith("liferaft.")]
        self._forks.set_forkserver_preload([__name__, *modules])

    def rounds(self) -> Rounds:
        return {
            self.visit: 1.0,
            self.use_objects: 2.0,
            self.use_lines: 2.0,
            self.use_actors: 2.0,
            self.use_recipes: 2.0,
            self.use_http: 2.0,
            self.kill_client: 5.0,
        }

    def close(self) -> None:
        self._session.close()
        self._http.close()

    def visit(self, key: str) -> None:
        self._visitors.append(self._client.connect(Seats))
        self._visitors[-1].is_held(key)
        if len(self._visitors) > VISITORS:
            liferaft.close(self._visitors.popleft())

    def use_objects(self, key: str) -> None:
        self._seats.hold(key, YEAR)
        with contextlib.suppress(ValueError):
            self._seats.hold(key, YEAR)
        assert next(iter(liferaft.watch(self._seats.is_held, key)))
        self._seats.free(key)
        self._auction.lot().bid(lambda _: None)
        next(self._auction.prices())

    def use_lines(self, key: str) -> None:
        with self._served.connect(Auction) as passer_by:
            for _ in range(BURST):
                passer_by.price()
                self._auction.price()
                self._seats.is_held(key)

    def use_actors(self, key: str) -> None:
        self._carts[key].fill(3000, YEAR)
        assert 3000 == next(iter(liferaft.watch(self._carts[key].size)))
        liferaft.send(self._carts[key].end)

    def use_recipes(self, key: str) -> None:
        with self._session.lock(key), self._store.lease(ttl=TIMEOUT) as lease:
            self._store.put(key, "value", lease=lease)
        self._jobs.put(key)
        with self._jobs.take(timeout=TIMEOUT):
            pass

    def use_http(self, key: str) -> None:
        gateway = f"http://{self._host}:8080"
        seat = {"seat": key, "seconds": 1}
        once = {"Idempotency-Key": key}
        held = self._http.post(f"{gateway}/Seats/hold", json=seat, headers=once)
        if held.status_code in (httpx.codes.SERVICE_UNAVAILABLE, httpx.codes.GATEWAY_TIMEOUT):
            raise TimeoutError(held.text)
        held.raise_for_status()
        assert 404 == self._http.post(f"{gateway}/{key}/unknown", json={}).status_code
        events = f"http://{self._host}:7480/api/stream"
        token = {"Authorization": f"Bearer {self._token}"}
        with self._http.stream("GET", events, headers=token) as response:
            next(response.raise_for_status().iter_lines())
        socket.create_connection((self._host, 7400)).close()  # A load balancer's health check.

    def kill_client(self, key: str) -> None:
        client = self._forks.Process(target=_run_client, args=(self._config, self._host, key))
        client.start()
        client.join()
        if client.exitcode == os.EX_TEMPFAIL:
            raise TimeoutError("the client got no answer in time")
        assert -signal.SIGKILL == client.exitcode, "the client failed before it was killed"


def _clients(config: str, host: str) -> tuple[liferaft.Client, liferaft.Client]:
    """Return the clients of the cluster and of the served object."""
    cluster = liferaft.Client(config=config, timeout=TIMEOUT)
    return cluster, liferaft.Client(f"{host}:7450", config=config, timeout=TIMEOUT)


def _run_client(config: str, host: str, key: str) -> None:
    try:
        _hold_and_die(config, host, key)
    except BUSY:
        sys.exit(os.EX_TEMPFAIL)


def _hold_and_die(config: str, host: str, key: str) -> None:
    """Kill this process while it has a line, a watch, a reference, a stream and a lock."""
    cluster, served = _clients(config, host)
    cart = liferaft.Actors(Cart, cluster=cluster)[key]
    cart.fill(10, 2.0)
    sizes = iter(liferaft.watch(cart.size))
    next(sizes)
    auction = served.connect(Auction)
    for _ in range(BURST):
        auction.price()
    lot = auction.lot()
    lot.bid(lambda _: None)
    prices = auction.prices()
    next(prices)
    with recipes.Session(cluster, ttl=TIMEOUT).lock(key):
        signal.raise_signal(signal.SIGKILL)
