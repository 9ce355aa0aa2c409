"""The client's choice of the next server: pure functions with the time as an argument."""

from random import Random

import pytest

from liferaft.errors import AddressError, Overloaded
from liferaft.rpc.client.addresses import (
    ADDRESSES_MAX,
    BACKOFF_FIRST,
    BACKOFF_MAX,
    REDIRECT_IGNORED_MAX,
    REDIRECTS_AT_ONCE_MAX,
    AddressBook,
)
from liferaft.rpc.transport.address import Address, parse_address, parse_addresses
from liferaft.rpc.transport.checked import TokenExposed

A, B, C = (parse_address(f"memory:{name}") for name in "abc")


def book_of(*addresses: Address) -> AddressBook:
    return AddressBook(addresses, Random(1))


def test_an_empty_address_list_is_an_error() -> None:
    with pytest.raises(AddressError, match="no address"):
        book_of()


def test_other_addresses_are_tried_in_turn_after_a_short_pause() -> None:
    book = book_of(*parse_addresses("memory:a,memory:b,memory:c"))

    pauses = [book.choose_next(0.0, is_gone=True)]
    second = book.current
    pauses.append(book.choose_next(0.0, is_gone=True))

    assert (B, C) == (second, book.current)
    assert all(BACKOFF_FIRST / 2 <= pause <= BACKOFF_FIRST for pause in pauses)


def test_a_single_address_is_retried_with_growing_backoff() -> None:
    book = book_of(A)
    pauses = [book.choose_next(0.0, is_gone=True) for _ in range(10)]

    for number, pause in enumerate(pauses):
        ceiling = min(BACKOFF_FIRST * 2**number, BACKOFF_MAX)
        assert ceiling / 2 <= pause <= ceiling


def test_a_dead_server_does_not_delay_attempts_at_other_addresses() -> None:
    """During an election, the client tries the live nodes often and the dead one seldom."""
    book, now = book_of(A, B, C), 0.0
    asked = dict.fromkeys((A, B, C), 0)
    longest = 0.0
    while now < 1.0:
        address = book.current
        asked[address] += 1
        if address != A:
            book.redirected(A)  # the live nodes still name A as the leader
        pause = book.choose_next(now, is_gone=address == A)
        longest = max(longest, pause)
        now += pause

    assert longest < BACKOFF_MAX / 2
    assert min(asked[B], asked[C]) >= 5
    assert sum(asked.values()) < 30


def test_the_least_recently_tried_address_comes_first() -> None:
    book = book_of(A, B, C)
    for _ in range(5):
        book.choose_next(0.0, is_gone=True, stays=True)
    for _ in range(3):
        book.choose_next(0.0, is_gone=True)

    assert B == book.current, "A waits ten times as long"


def test_a_redirect_is_followed_at_once() -> None:
    book = book_of(A, B, C)
    book.redirected(C)

    assert 0.0 == book.choose_next(5.0, is_gone=False)
    assert C == book.current


def test_a_redirect_to_the_previous_server_is_followed_at_once() -> None:
    """The server redirected the client before it became leader; this must not cause a delay."""
    book = book_of(A, B)
    book.choose_next(0.0, is_gone=False)
    book.redirected(A)

    assert 0.0 == book.choose_next(0.001, is_gone=False)
    assert A == book.current


def test_a_redirect_to_a_server_that_just_failed_is_delayed() -> None:
    book = book_of(A, B, C)
    book.choose_next(0.0, is_gone=True)
    book.redirected(A)

    assert book.choose_next(0.001, is_gone=False) > 0.0
    assert C == book.current


def test_a_redirect_to_a_failed_server_is_followed_after_the_first_backoff() -> None:
    book = book_of(A, B, C)
    book.choose_next(0.0, is_gone=True)
    book.redirected(A)

    assert 0.0 == book.choose_next(BACKOFF_FIRST, is_gone=False)
    assert A == book.current


def test_a_redirect_to_a_server_that_failed_long_ago_is_followed_at_once() -> None:
    """Another server names it, so it is probably reachable again."""
    book, now = book_of(A, B), 0.0
    while now < 30.0:
        now += book.choose_next(now, is_gone=book.current == A)
    if book.current == A:
        now += book.choose_next(now, is_gone=True)
    now += REDIRECT_IGNORED_MAX
    book.redirected(A)

    assert 0.0 == book.choose_next(now, is_gone=False)


def test_a_redirect_loop_is_followed_with_growing_backoff() -> None:
    book, now = book_of(A, B), 0.0
    pauses = []
    for _ in range(20):
        book.redirected(B if book.current == A else A)
        pauses.append(book.choose_next(now, is_gone=False))
        now += pauses[-1]

    assert [0.0] * REDIRECTS_AT_ONCE_MAX == pauses[:REDIRECTS_AT_ONCE_MAX]
    assert all(pause > 0 for pause in pauses[REDIRECTS_AT_ONCE_MAX:])
    assert pauses[-1] > BACKOFF_MAX / 4


def test_a_lost_connection_resets_the_count_of_redirects() -> None:
    book, now = book_of(A, B), 0.0
    for _ in range(REDIRECTS_AT_ONCE_MAX):
        book.redirected(B if book.current == A else A)
        book.choose_next(now, is_gone=False)
    now += book.choose_next(now, is_gone=True)
    book.redirected(C)

    assert 0.0 == book.choose_next(now, is_gone=False)


def test_a_successful_connection_resets_the_backoff_of_all_addresses() -> None:
    """Otherwise a client that has seen many leaders would need longer to find the next one."""
    book, now = book_of(A, B), 0.0
    for _ in range(12):
        now += book.choose_next(now, is_gone=True)
    book.succeeded()
    now += BACKOFF_MAX

    asked = [book.current]
    while len(asked) < 4:
        now += book.choose_next(now, is_gone=True)
        asked.append(book.current)

    assert [A, B, A, B] == asked
    assert book.choose_next(now, is_gone=True) <= 2 * BACKOFF_FIRST


def test_a_client_that_stays_with_its_server_retries_it_with_backoff() -> None:
    book = book_of(A, B)

    pauses = [book.choose_next(0.0, is_gone=False, stays=True) for _ in range(8)]

    assert A == book.current
    assert pauses[-1] >= BACKOFF_MAX / 2


def test_a_server_that_did_not_answer_the_hello_in_time_gets_more_time() -> None:
    """It may be paused, or it may be busy."""
    book = book_of(A, B)
    given = list[tuple[Address, float]]()
    for _ in range(4):
        given.append((book.current, book.hello_timeout))
        book.choose_next(0.0, is_gone=True)

    assert [(A, 1.0), (B, 1.0), (A, 2.0), (B, 2.0)] == given
    book.succeeded()
    assert 1.0 == book.hello_timeout


def test_others_lists_all_addresses_except_the_current_one() -> None:
    book = book_of(A, B, C)
    book.choose_next(0.0, is_gone=True)

    assert [C, A] == book.others


def test_a_redirect_does_not_evict_the_current_address_from_a_full_list() -> None:
    known = [parse_address(f"memory:a{number}") for number in range(ADDRESSES_MAX)]
    book = book_of(*known)
    for _ in known[1:]:
        book.choose_next(0.0, is_gone=True)
    book.redirected(A)

    assert known[-1] == book.current
    assert [*known[:-2], A] == sorted(book.others, key=[*known, A].index)


def test_redirects_cannot_grow_the_list_forever() -> None:
    book = book_of(A)
    for number in range(1000):
        book.redirected(parse_address(f"memory:b{number}"))
        book.choose_next(0.0, is_gone=False)

    assert ADDRESSES_MAX == len(book.addresses)
    assert A == book.addresses[0]


def hosts_after(*lists: str, is_pinned: bool) -> str:
    """Return the hosts that a client knows which was given `a`, and then got lists of members."""
    book = AddressBook([Address("memory", "a")], Random(1))
    for each in lists:
        book.learn([Address("memory", host) for host in each], is_pinned=is_pinned)
    return "".join(each.host for each in book.addresses)


def test_a_client_adds_the_members_of_its_cluster_and_drops_those_that_have_left() -> None:
    assert "acd" == hosts_after("abc", "abcd", "cd", is_pinned=False)


def test_a_connection_of_a_balanced_stub_stays_with_its_node_until_that_leaves() -> None:
    assert "a" == hosts_after("abc", "abd", is_pinned=True)
    assert "abd" == hosts_after("abc", "bd", is_pinned=True)


def test_an_exposed_token_does_not_hide_the_answer_of_another_server() -> None:
    book = book_of(A, B)
    book.failed(Overloaded("too many clients"))
    book.choose_next(0.0, is_gone=False)

    assert isinstance(book.failed(TokenExposed("no encryption")), Overloaded)
