"""Web pages of other sites cannot call the methods of a gateway."""

import pytest

from liferaft.errors import ConfigurationError
from liferaft.http import Gateway
from tests.http.test_gateway import Todo, TodoList, client_of


@pytest.mark.parametrize(
    ("host", "origin", "is_allowed"),
    [
        ("127.0.0.1:8080", None, True),
        ("[::1]:8080", "http://[::1]:8080", True),
        ("LOCALHOST", None, True),
        ("api.example", "https://api.example", True),
        ("api.example", "https://shop.example", True),
        ("evil.example", None, False),
        ("evil.example:8080", "http://evil.example:8080", False),
        ("127.0.0.1.evil.example", None, False),
        ("[", None, False),
        ("127.0.0.1:8080", "http://evil.example", False),
        ("127.0.0.1:8080", "http://127.0.0.1:9999", False),
        ("127.0.0.1:8080", "null", False),
    ],
)
async def test_only_known_hosts_and_origins_reach_a_method(
    host: str, origin: str | None, is_allowed: bool
) -> None:
    todo, app = (
        TodoList(),
        Gateway(allow_host=["api.example"], allow_origin=["https://shop.example"]),
    )
    app.host(todo, Todo)
    headers = {"Host": host} | ({"Origin": origin} if origin else {})
    async with client_of(app) as client:
        added = await client.post("/Todo/add", json={"text": "milk"}, headers=headers)
        described = await client.get("/openapi.json", headers=headers)
    app.close()

    assert {200 if is_allowed else 403} == {added.status_code, described.status_code}
    assert is_allowed == bool(await todo.items())
    if origin == "https://shop.example":
        assert origin == added.headers["access-control-allow-origin"]


@pytest.mark.parametrize("path", ["/Todo/add%0A", "/openapi.json%0a"])
async def test_a_path_with_a_line_end_is_not_found(path: str) -> None:
    todo, app = TodoList(), Gateway()
    app.host(todo, Todo)
    async with client_of(app) as client:
        answer = await client.post(path, json={"text": "milk"})
    app.close()

    assert 404 == answer.status_code
    assert [] == await todo.items()


async def test_an_allowed_page_may_read_the_headers_of_the_gateway() -> None:
    app = Gateway(allow_origin=["https://shop.example"])
    async with client_of(app) as client:
        answer = await client.get("/openapi.json", headers={"Origin": "https://shop.example"})

    assert "Retry-After, Preference-Applied" == answer.headers["access-control-expose-headers"]


def test_a_string_is_not_taken_for_a_list_of_hosts() -> None:
    with pytest.raises(ConfigurationError):
        Gateway(allow_host="*.example")
