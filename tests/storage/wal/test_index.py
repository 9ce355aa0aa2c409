"""Terms and places, compared with simple models, and the choice of segments to drop."""

from random import Random

import pytest

from liferaft.raft.types import TermRun
from liferaft.storage.wal.index import Place, Places, Segments, Terms
from liferaft.storage.wal.records import SegmentHeader


def test_terms_follow_appends_and_replacements() -> None:
    for seed in range(50):
        random = Random(seed)
        terms = Terms(first=11, prior_term=1)
        model = {10: 1}
        term = 1
        for _ in range(30):
            first = random.randint(max(11, terms.last - 3), terms.last + 1)
            term += random.randint(0, 1)
            last = first + random.randint(0, 3)
            terms.append(term=term, first=first, last=last)
            model = {index: known for index, known in model.items() if index < first}
            model |= dict.fromkeys(range(first, last + 1), term)

            assert max(model) == terms.last
            assert model == {index: terms.term_at(index) for index in range(10, terms.last + 1)}


def test_consecutive_entries_of_one_term_are_one_run() -> None:
    terms = Terms(first=1, prior_term=0)
    terms.append(term=1, first=1, last=3)
    terms.append(term=1, first=4, last=5)
    terms.append(term=4, first=5, last=9)

    assert (TermRun(1, 1), TermRun(4, 5)) == terms.runs


def test_can_append_refuses_gaps_and_lower_terms() -> None:
    terms = Terms(first=5, prior_term=2)
    terms.append(term=3, first=5, last=6)

    assert terms.can_append(first=7, term=3)
    assert terms.can_append(first=5, term=2)
    assert not terms.can_append(first=8, term=3)
    assert not terms.can_append(first=7, term=2)
    assert not terms.can_append(first=4, term=3)


@pytest.mark.parametrize(
    ("first", "prior_term", "runs"),
    [
        (1, 0, (TermRun(1, 1), TermRun(2, 3), TermRun(7, 5))),
        (2, 1, (TermRun(1, 2), TermRun(2, 3), TermRun(7, 5))),
        (3, 1, (TermRun(2, 3), TermRun(7, 5))),
        (6, 7, (TermRun(7, 6),)),
        (7, 7, ()),
    ],
)
def test_compaction_keeps_the_terms_of_the_remaining_entries(
    first: int, prior_term: int, runs: tuple[TermRun, ...]
) -> None:
    terms = Terms(first=1, prior_term=0)
    terms.append(term=1, first=1, last=2)
    terms.append(term=2, first=3, last=4)
    terms.append(term=7, first=5, last=6)
    terms.drop_before(first)

    assert prior_term == terms.prior_term
    assert runs == terms.runs


def test_places_follow_appends_and_replacements() -> None:
    for seed in range(50):
        random = Random(seed)
        places = Places(first=1)
        model: dict[int, int] = {}
        for offset in range(1, 30):
            first = random.randint(max(1, places.last - 5), places.last + 1)
            last = first + random.randint(0, 3)
            places.append(Place(first=first, last=last, segment=1, offset=offset, length=10))
            model = {index: known for index, known in model.items() if index < first}
            model |= dict.fromkeys(range(first, last + 1), offset)
            found = {
                index: place.offset
                for place in places.between(1, places.last, 2**40)
                for index in range(place.first, place.last + 1)
            }

            assert model == found


def make_places() -> Places:
    places = Places(first=1)
    for number in range(5):
        first = number * 2 + 1
        places.append(Place(first, first + 1, segment=number, offset=52, length=100))
    return places


def test_between_stops_at_the_last_entry_or_the_size_limit() -> None:
    places = make_places()

    assert [1, 2] == [place.segment for place in places.between(4, 5, 1000)]
    assert [1, 2, 3] == [place.segment for place in places.between(4, 10, 150)]
    assert [4] == [place.segment for place in places.between(10, 99, 1000)]


def test_tail_returns_records_from_the_end_up_to_the_size() -> None:
    places = make_places()

    assert [4] == [place.segment for place in places.tail(1)]
    assert [3, 4] == [place.segment for place in places.tail(101)]
    assert [0, 1, 2, 3, 4] == [place.segment for place in places.tail(1000)]
    assert [] == Places(first=1).tail(1000)


def test_a_log_cannot_begin_with_a_segment_that_replaces_older_entries() -> None:
    """The terms of the replaced entries are in the segments before it."""
    headers = [
        SegmentHeader(number=1, first=1, prior_term=0, previous_end=0, previous_crc=0),
        SegmentHeader(number=2, first=11, prior_term=1, previous_end=0, previous_crc=0),
        SegmentHeader(number=3, first=13, prior_term=2, previous_end=0, previous_crc=0),
    ]
    places = Places(first=1)
    for first, last, segment in ((1, 10, 1), (8, 12, 2), (13, 14, 3)):
        places.append(Place(first, last, segment, 100, 10))

    assert Segments(headers[:2]).new_beginning(10, places) is None
    assert Segments(headers).new_beginning(11, places) is None
    assert Segments(headers).new_beginning(12, places) == headers[2]
