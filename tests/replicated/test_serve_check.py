"""`liferaft.serve` refuses classes that need a node."""

import pytest

import liferaft
from liferaft import after as later


class Arms:
    def run(self) -> None:
        liferaft.after(1, self.run)


class Inherits(Arms):
    pass


class UsesAlias:
    def run(self) -> None:
        def arm() -> None:
            later(1, self.run)

        arm()


def wait() -> None:
    raise liferaft.NotYet


class UsesHelper:
    @liferaft.query
    def run(self) -> None:
        wait()


def after() -> str:
    return Arms.__name__


class LooksSimilar(Arms):
    def run(self) -> None:
        try:
            after()
        except (liferaft.NotYet, KeyError):
            return


@pytest.mark.parametrize(
    ("cls", "use"),
    [
        (Arms, "Arms.run uses liferaft.after"),
        (Inherits, "Arms.run uses liferaft.after"),
        (UsesAlias, "UsesAlias.run uses liferaft.after"),
        (UsesHelper, "wait uses liferaft.NotYet"),
    ],
)
async def test_a_class_that_needs_a_node_is_refused(cls: type, use: str) -> None:
    message = rf"{use}, .* liferaft.Node\({cls.__name__}\)"
    with pytest.raises(liferaft.InterfaceError, match=message):
        liferaft.serve(cls(), Arms, "127.0.0.1:0")
    with pytest.raises(liferaft.InterfaceError, match=message):
        await liferaft.aserve(cls(), Arms, "127.0.0.1:0")


def test_similar_names_are_served_and_further_objects_are_checked() -> None:
    with (
        liferaft.serve(LooksSimilar(), LooksSimilar, "127.0.0.1:0") as server,
        pytest.raises(liferaft.InterfaceError, match="needs a node"),
    ):
        server.host(Arms(), Arms)
