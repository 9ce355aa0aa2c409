"""A violation lists the operations of its key."""

from tools.check.history import Operation
from tools.check.linearizability import check


def test_a_violation_lists_the_operations_of_its_key_and_no_others() -> None:
    history = [
        Operation(1, "put", "a", None, 1, 2, "k"),
        Operation(1, "put", "b", None, 3, 4, "k"),
        Operation(1, "put", "elsewhere", None, 5, 6, "other"),
        Operation(2, "get", None, "a", 5, 6, "k"),
        Operation(3, "delete", None, None, 7, None, "k"),
    ]

    assert [
        "on key 'k', no order allows process 2: get -> 'a'",
        "The key has 4 operations. The longest legal order has those with a +.",
        "           invoked         returned  process: operation",
        "+         1.000000         2.000000  1: put 'a'",
        "+         3.000000         4.000000  1: put 'b'",
        ">         5.000000         6.000000  2: get -> 'a'",
        "          7.000000            never  3: delete",
    ] == check(history).reason.splitlines()


def test_a_long_history_shows_the_stale_read_with_its_write_and_the_latest_write() -> None:
    history = [Operation(1, "put", f"v{at}", None, at, at + 0.5) for at in range(500)]
    history += [Operation(2, "get", None, "v499", at, at + 0.5) for at in range(500, 1000)]
    history[800] = Operation(3, "get", None, "v100", 800, 800.5)
    lines = check(history).reason.splitlines()

    assert len(lines) < 40
    assert "  ... 100 more" == lines[3]
    assert "+       100.000000       100.500000  1: put 'v100'" == lines[4]
    assert "+       499.000000       499.500000  1: put 'v499'" in lines
    assert ">       800.000000       800.500000  3: get -> 'v100'" in lines
    assert "  ... 191 more" == lines[-1]


def test_a_long_value_is_whole_in_the_sentence_and_keeps_its_end_in_the_listing() -> None:
    value = "x" * 1000 + "end"
    sentence, *_, row = check([Operation(1, "get", None, value, 1, 2)]).reason.splitlines()

    assert value in sentence
    assert len(row) < 120
    assert row.endswith("xend'")
