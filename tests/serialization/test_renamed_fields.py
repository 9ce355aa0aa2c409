"""A result or an exception whose field was renamed never gets the default in its place."""

import pytest

import liferaft
from liferaft import ProtocolError, RemoteError, acall
from liferaft.actors.classes import interface_of
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.exceptions import exception_of, failure_of
from liferaft.serialization.errors import Mismatch
from tests.actors.harness import simulated
from tests.rpc.modules import module_of

KINDS = [
    "@dataclass\nclass Item:",
    "class Item(NamedTuple):",
    "class Item(msgspec.Struct, omit_defaults=True):",
    "class Item(pydantic.BaseModel):",
]
OLD = "a: int = 0; is_blocked: bool = False"
RENAMED = "a: int = 0; is_suspended: bool = False"


def release(fields, kind=KINDS[0], hint="Item", attributes="item: Item"):
    return module_of(f"""{kind} {fields}
@dataclass
class Other: {"b: int = 0; c: int = 0" if "other" in fields else "b: int = 0"}
class Refused(Exception): {attributes}
class Shop:
    @liferaft.raises(Refused)
    def get(self) -> {hint}:
        return Item(1, True)
""")


def as_result(value, worker, client):
    sent, received = (interface_of(each.Shop).methods["get"].result for each in (worker, client))
    return received.decode(encode(sent.pack(value)))


def as_exception(server, client, **attributes):
    sent, received = (Interface.of(each.Shop).methods["get"].declared for each in (server, client))
    error = server.Refused()
    vars(error).update(attributes)
    return exception_of(failure_of(0, error, sent, has_traceback=False), received)


@pytest.mark.parametrize("kind", KINDS)
def test_the_result_of_an_actor_is_refused_at_any_depth(kind):
    old, new = (release(each, kind, "dict[str, list[Item | None]]") for each in (OLD, RENAMED))

    with pytest.raises(Mismatch, match=r"`is_suspended`.*Item\.is_blocked is missing"):
        as_result({"a": [None, new.Item(is_suspended=True)]}, new, old)


@pytest.mark.parametrize("worker_kind", KINDS)
@pytest.mark.parametrize("client_kind", [KINDS[0], KINDS[3]])
def test_a_field_that_only_one_side_has_is_no_renaming(worker_kind, client_kind):
    for sent, received in [(OLD, "a: int = 0"), ("a: int = 0", OLD)]:
        worker, client = release(sent, worker_kind), release(received, client_kind)

        assert 0 == as_result(worker.Item(), worker, client).a


def test_an_unknown_field_and_a_missing_one_of_two_classes_are_no_renaming():
    hint = "tuple[Item, Other]"
    worker, client = release("a: int = 0  # other", hint=hint), release(OLD, hint=hint)

    result = as_result((worker.Item(), worker.Other(1, 2)), worker, client)

    assert (client.Item(), client.Other(1)) == result


def test_a_key_that_may_be_absent_is_not_missing():
    kind = "class Item(TypedDict, total=False):"
    worker, client = release("a: int; b: int", kind), release("a: int", kind)

    assert {} == as_result({"b": 1}, worker, client)


@pytest.mark.slow
@simulated
async def test_the_client_of_an_actor_learns_that_the_method_ran(cluster):
    async with liferaft.Worker([release(RENAMED).Shop]):
        with pytest.raises(ProtocolError, match=r"was executed.*may have been renamed"):
            await acall(liferaft.Actors(release(OLD).Shop)["a"].get)


def test_a_record_in_a_declared_exception_is_refused():
    old, new = release(OLD), release(RENAMED)

    error = as_exception(new, old, item=new.Item(1, is_suspended=True))

    assert RemoteError is type(error)
    assert "may have been renamed. The method has run" in error.__notes__[0]


def test_a_default_that_a_struct_omits_from_an_exception_is_not_missing():
    old, new = release(OLD, KINDS[2]), release(f"{OLD}; b: int = 0", KINDS[2])

    assert old.Item() == as_exception(new, old, item=new.Item(b=1)).item


def test_a_renamed_attribute_of_a_declared_exception_is_refused():
    old, new = (release(OLD, attributes=each) for each in (OLD, RENAMED))

    error = as_exception(new, old, is_suspended=True)

    assert RemoteError is type(error)
    assert "has is_suspended and lacks is_blocked" in error.__notes__[0]


@pytest.mark.parametrize(
    ("received", "sent"),
    [
        ("a: int; is_blocked: bool", RENAMED),
        ("a: int = 0", RENAMED),
        (OLD, "a: int = 0"),
        (OLD, "a: int = 0; never_set: bool"),
        (OLD, f"{RENAMED}; is_blocked: bool"),
        ("unannotated: int = 0", RENAMED),
    ],
)
def test_an_exception_keeps_its_class_if_no_default_can_hide_a_value(received, sent):
    client, server = (release(OLD, attributes=each) for each in (received, sent))

    assert isinstance(as_exception(server, client, unannotated=1), client.Refused)
