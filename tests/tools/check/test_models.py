"""The models agree with the objects in objects.py, and declare correct traits."""

import random
from collections.abc import Hashable, Sequence
from typing import Any

import msgspec
import pytest

from liferaft.recipes.todo import Item, NoSuchItem, TodoList
from tests.tools.check.objects import CALLS, OBJECTS, simulate
from tools.check.history import UNKNOWN, HistoryError, Operation
from tools.check.linearizability import Outcome, check
from tools.check.model import Model, ModelError, Trait
from tools.check.models import MODELS, KeyValue, Queue


def one_after_the_other(*calls: tuple[str, Any, Any], key: Hashable = "k") -> list[Operation]:
    """Return operations of one process, given by function, argument and result."""
    return [
        Operation(1, function, argument, result, 2 * place, 2 * place + 1, key)
        for place, (function, argument, result) in enumerate(calls)
    ]


def outcome(model: str | Model, *calls: tuple[str, Any, Any], **arguments: object) -> Outcome:
    made = MODELS[model](**arguments) if isinstance(model, str) else model
    return check(made, one_after_the_other(*calls)).outcome


@pytest.mark.parametrize("name", sorted(MODELS))
def test_the_results_of_an_object_are_legal(name: str) -> None:
    operations = simulate(
        name, lambda rng, _: rng.choice(CALLS[name]), clients=1, count=200, seed=1
    )

    assert Outcome.LINEARIZABLE is check(MODELS[name](), operations).outcome


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(MODELS))
def test_the_results_of_concurrent_clients_are_linearizable(name: str) -> None:
    for seed in range(20):
        operations = simulate(
            name,
            lambda rng, _: rng.choice(CALLS[name]),
            clients=4,
            count=60,
            seed=seed,
            unanswered=0.05,
        )

        assert Outcome.LINEARIZABLE is check(MODELS[name](), operations).outcome


def operations_with_all_answers(name: str) -> list[Operation]:
    """Return each call of the object with all of its possible results, and with `UNKNOWN`."""
    rng = random.Random(name)
    operations: list[Operation] = []
    for function, argument in CALLS[name]:
        answers: list[Any] = [UNKNOWN]
        for _ in range(30):
            state = None
            for before, given in rng.choices(CALLS[name], k=rng.randrange(5)):
                state, _ = OBJECTS[name](state, before, given, 1)
            answer = OBJECTS[name](state, function, argument, 1)[1]
            answers += [] if answer in answers else [answer]
        model = MODELS[name]()
        operations += [
            model.accept(Operation(1, function, argument, answer, 1, 2, "k")) for answer in answers
        ]
    return operations


def reachable(model: Model, operations: Sequence[Operation]) -> list[Hashable]:
    """Return the states after up to three operations."""
    states = {model.initial(): None}
    for _ in range(3):
        for state in list(states):
            for operation in operations:
                is_legal, after = model.step(state, operation)
                if is_legal:
                    states[after] = None
    return list(states)[:300]


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(MODELS))
def test_the_traits_of_the_models_are_correct(name: str) -> None:
    """Checks traits and dead end in all reachable states, also for the specialized model."""
    given = operations_with_all_answers(name)
    plain = MODELS[name]()
    for model, operations in ((plain, given), plain.specialize(given)):
        states = reachable(model, operations)
        for operation in operations:
            steps = [model.step(state, operation) for state in states]
            traits = model.traits(operation)
            if Trait.READS_ONLY in traits:
                assert all(
                    not is_legal or after == state
                    for state, (is_legal, after) in zip(states, steps, strict=True)
                )
            if traits & (Trait.ALWAYS_LEGAL | Trait.OVERWRITES):
                assert all(is_legal for is_legal, _ in steps)
            if Trait.OVERWRITES in traits:
                assert 1 == len({after for _, after in steps})
            if model.dead_end() is not UNKNOWN:
                is_legal, after = model.step(model.dead_end(), operation)
                assert not is_legal or all(is_legal for is_legal, _ in steps)
                assert after == model.dead_end() or not is_legal or Trait.OVERWRITES in traits


class Forgetful(Model):
    """A model with a wrong trait."""

    def __init__(self, promised: Trait) -> None:
        self._promised = promised

    def initial(self) -> Hashable:
        return 0

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        assert isinstance(state, int)
        return state < 2, state + 1

    def traits(self, operation: Operation) -> Trait:
        return self._promised


@pytest.mark.parametrize(
    ("promised", "message"),
    [
        (Trait.READS_ONLY, "only reads, but it changes the state"),
        (Trait.ALWAYS_LEGAL, "is always legal, but it is not"),
        (Trait.OVERWRITES, "overwrites, but the state after it depends on the one before"),
    ],
)
def test_a_wrong_trait_is_found(promised: Trait, message: str) -> None:
    calls = [("bump", place, None) for place in range(4)]
    with pytest.raises(ModelError, match=message):
        outcome(Forgetful(promised), *calls, *calls)


def test_the_initial_value_of_a_register() -> None:
    assert Outcome.LINEARIZABLE is outcome("register", ("read", None, None))
    assert Outcome.VIOLATION is outcome("register", ("read", None, 0))
    assert Outcome.LINEARIZABLE is outcome("register", ("read", None, 0), initial=0)


def test_true_is_not_equal_to_one() -> None:
    calls = ("write", 1, None), ("read", None, True)

    assert Outcome.VIOLATION is outcome("register", *calls)


def test_values_can_be_lists_and_maps() -> None:
    value = {"a": [1, {"b": None}]}
    calls = ("write", value, None), ("read", None, value)

    assert Outcome.LINEARIZABLE is outcome("register", *calls)


def test_a_refused_cas_must_have_found_another_value() -> None:
    legal = ("write", 1, None), ("cas", [2, 3], False), ("read", None, 1)
    wrong = ("write", 1, None), ("cas", [1, 3], False)

    assert [Outcome.LINEARIZABLE, Outcome.VIOLATION] == [
        outcome("cas-register", *legal),
        outcome("cas-register", *wrong),
    ]


def test_a_missing_key_is_nil_or_an_empty_string() -> None:
    calls = ("get", None, ""), ("get", None, None), ("append", "x", None), ("get", None, "x")

    assert Outcome.LINEARIZABLE is outcome("kv", *calls)


def test_a_delete_returns_whether_the_key_existed() -> None:
    right = ("put", "", None), ("delete", None, True), ("delete", None, False)
    wrong = ("delete", None, True), ("put", "", None)

    assert Outcome.LINEARIZABLE is outcome("kv", *right)
    assert Outcome.VIOLATION is outcome("kv", *wrong)


def test_an_empty_queue_returns_nil() -> None:
    right = ("dequeue", None, None), ("enqueue", 1, None), ("dequeue", None, 1)
    wrong = ("enqueue", 1, None), ("dequeue", None, None)

    assert Outcome.LINEARIZABLE is outcome("queue", *right)
    assert Outcome.VIOLATION is outcome("queue", *wrong)


def test_a_queue_keeps_the_order_with_and_without_equal_values() -> None:
    unique = ("enqueue", 1, None), ("enqueue", 2, None), ("dequeue", None, 2)
    repeated = (*unique[:2], ("enqueue", 1, None), ("dequeue", None, 2))

    assert Outcome.VIOLATION is outcome("queue", *unique)
    assert Outcome.VIOLATION is outcome("queue", *repeated)
    assert Outcome.LINEARIZABLE is outcome("queue", *unique, initial=[2])


def test_only_the_holder_can_release_a_lock() -> None:
    history = [
        Operation("a", "acquire", None, True, 1, 2),
        Operation("b", "acquire", None, False, 3, 4),
        Operation("a", "release", None, None, 5, 6),
    ]
    stolen = [*history[:2], msgspec.structs.replace(history[2], process="b")]

    assert Outcome.LINEARIZABLE is check(MODELS["lock"](), history).outcome
    assert Outcome.VIOLATION is check(MODELS["lock"](), stolen).outcome


def test_a_set_is_divided_by_element_unless_it_is_read_completely() -> None:
    adds = ("add", 1, None), ("add", 2, None)
    apart = check(MODELS["set"](), one_after_the_other(*adds, ("contains", 1, True)))
    together = check(MODELS["set"](), one_after_the_other(*adds, ("read", None, [2, 1])))

    assert [2, 1] == [apart.object_count, together.object_count]
    assert apart.outcome is together.outcome is Outcome.LINEARIZABLE


def todo_history(*, as_maps: bool) -> list[Operation]:
    """Return the results of a hundred calls of the real to-do list."""
    rng, todo = random.Random(5), TodoList()
    calls: list[tuple[str, Any, Any]] = []
    for number in range(100):
        function = rng.choice(["add", "complete", "items"])
        argument: Any = None
        result: Any
        if function == "add":
            argument = {"text": f"do {number}", "by": rng.choice(["", "me"])}
            result = todo.add(argument["text"], by=argument["by"])
        elif function == "complete":
            argument = {"item_id": rng.randrange(20), "by": rng.choice(["", "you"])}
            try:
                result = todo.complete(argument["item_id"], by=argument["by"])
            except NoSuchItem as error:
                result = {"error": "NoSuchItem"} if as_maps else error
        else:
            result = todo.items()
        calls.append((function, argument, msgspec.to_builtins(result) if as_maps else result))
    return one_after_the_other(*calls)


@pytest.mark.parametrize("as_maps", [False, True])
def test_the_model_of_the_to_do_list_agrees_with_the_recipe(as_maps: bool) -> None:
    operations = todo_history(as_maps=as_maps)

    assert Outcome.LINEARIZABLE is check(MODELS["todo"](), operations).outcome


def test_a_wrong_done_by_is_found() -> None:
    done = Item(id=1, text="a", added_by="", added_wall=0.0, done_by="you")
    calls = ("add", "a", Item(1, "a", "", 0.0)), ("complete", (1, "me"), done)

    assert Outcome.VIOLATION is outcome("todo", *calls)


@pytest.mark.parametrize(
    ("name", "call", "message"),
    [
        ("register", ("get", None, 1), "Register has no function 'get': it has read, write"),
        ("cas-register", ("cas", 3, True), r"a cas needs the argument \[old, new\], not 3"),
        ("kv", ("append", 3, None), "an append needs a string, not 3"),
        ("queue", ("enqueue", None, None), "nil cannot be enqueued"),
        ("counter", ("add", "x", None), "the argument of add is 'x': it must be a number"),
        ("set", ("read", None, 3), "the result of a read is 3: it must be a list"),
        ("set", ("contains", 1, None), "a contains must return true or false"),
        ("todo", ("items", None, 3), "items must return a list, not 3"),
        ("todo", ("add", "a", 3), "3 is not an item of a to-do list"),
        ("todo", ("complete", None, None), "None is not an item_id"),
    ],
)
def test_operations_that_a_model_does_not_have(
    name: str, call: tuple[str, Any, Any], message: str
) -> None:
    with pytest.raises(HistoryError, match=message):
        outcome(name, call)


def test_operations_of_a_store_need_a_key() -> None:
    with pytest.raises(HistoryError, match="a get needs a key"):
        check(MODELS["kv"](), one_after_the_other(("get", None, ""), key=None))


def test_a_return_before_the_invocation_is_refused() -> None:
    with pytest.raises(HistoryError, match="before it was invoked"):
        check(MODELS["register"](), [Operation(1, "write", 1, None, 2, 1)])


def test_a_violation_is_reported_while_the_queue_has_an_initial_value() -> None:
    assert outcome(Queue([1]), ("dequeue", None, 5)) is outcome(Queue(), ("dequeue", None, 5))


def test_an_empty_value_may_be_read_as_missing() -> None:
    assert Outcome.LINEARIZABLE is outcome(KeyValue(), ("put", "", None), ("get", None, None))
