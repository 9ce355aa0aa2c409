"""Calls each method of a `Library`, and checks the results."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from library import Library, Overdue
from samples import ANN, JAM, MIB, STANDARD_VALUES
from warehouse import OutOfStock

import liferaft

(ADDRESS,) = sys.argv[1:]


def check_values(library):
    for extra in (STANDARD_VALUES, bytes(5 * MIB)):
        assert repr((JAM, ANN, extra)) == repr(library.echo(JAM, ANN, extra=extra))
    library.shelf().add("Emma")
    assert ["Emma", "Ulysses"] == library.shelf().add("Ulysses")


def check_many_calls(library):
    """Long runs of calls, because both sides may handle them in another way than single calls."""
    assert list(range(1, 201)) == [library.visit() for _ in range(200)]
    with ThreadPoolExecutor(4) as threads:
        visits = threads.map(lambda _: library.visit(), range(400))
        assert list(range(201, 601)) == sorted(visits)
    library.pass_by()
    assert 601 == library.visits


def check_exceptions(library):
    with pytest.raises(OutOfStock, match="Emma is out of stock") as declared:
        library.borrow("Emma")
    assert "Emma" == declared.value.item
    with pytest.raises(Overdue, match="3 days overdue") as undeclared:
        library.give_back(3)
    assert 3 == undeclared.value.days
    assert isinstance(undeclared.value, liferaft.RemoteError)
    assert "in give_back" in undeclared.value.remote_traceback
    with pytest.raises(KeyError) as built_in:
        library.look_up("Emma")
    assert ("Emma",) == built_in.value.args


def check_streams(library):
    pages = []
    with pytest.raises(OutOfStock):
        pages.extend(library.pages(5000))
    assert list(range(5000)) == pages
    assert 12_497_500 == library.total(iter(pages))
    endless = library.endless()
    assert bytes(1000) == next(endless)
    endless.close()
    assert library.is_closed()


def check_callbacks(library):
    assert 10 == library.ask(len)
    assert "no answer" == library.ask(lambda question: {}[question])
    heard = []
    library.listen(heard.append)
    library.announce("closing")
    assert ["closing"] == heard


async def check_awaited_calls():
    async def numbers():
        for number in range(1000):
            yield number

    async def answer(question):
        return len(question)

    library = await liferaft.aconnect(Library, ADDRESS, timeout=60)
    assert list(range(0, 2000, 2)) == [each async for each in library.doubled(numbers())]
    assert 10 == await library.ask_later(answer)
    with pytest.raises(liferaft.DeadlineExceeded), liferaft.deadline(0.2):
        await library.hang()
    # The object is free again only if the server has cancelled that call.
    assert list(range(602, 802)) == [await liferaft.acall(library.visit) for _ in range(200)]
    await liferaft.aclose(library)


stub = liferaft.connect(Library, ADDRESS, timeout=60)
for check in (check_values, check_many_calls, check_exceptions, check_streams, check_callbacks):
    check(stub)
asyncio.run(check_awaited_calls())
print(stub.visits)
