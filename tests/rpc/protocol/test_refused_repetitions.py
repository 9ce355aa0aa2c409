"""No error claims that nothing was executed if an idempotent command may have run."""

import copy

import msgspec
import pytest

from liferaft import errors
from liferaft.rpc.protocol.call_states import Incident, error_after
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode_failure
from tests.rpc.manual_client import INCREMENT, ONE, OTHER, VALUE, ManualClient

QUERY = copy.copy(VALUE)
QUERY.is_query = True
REFUSALS = [errors.PermissionDenied, errors.NoSuchObject, errors.InvalidArgument]


def refuse(client: ManualClient, call, error: Exception) -> type:
    client.give(decode_frame(encode_failure(call.number, error)))
    [outcome] = client.outcomes()
    return type(outcome)


@pytest.mark.parametrize("failure", [errors.Unauthenticated, errors.NoSuchObject])
def test_only_a_query_or_an_unsent_call_keeps_the_error_of_a_lost_access(failure) -> None:
    client = ManualClient()
    client.bind()
    calls = [client.call(INCREMENT), client.call(VALUE), client.call(QUERY)]
    client.protocol.lost(errors.Unreachable("gone"))
    calls.append(client.call(VALUE))

    found = [type(error_after(Incident.ACCESS_LOST, call, failure("no"))) for call in calls]

    assert [errors.OutcomeUnknown, errors.OutcomeUnknown, failure, failure] == found


@pytest.mark.parametrize("refusal", REFUSALS)
def test_a_refusal_by_a_restarted_server_leaves_the_outcome_unknown(refusal) -> None:
    client = ManualClient()
    client.bind(ONE)
    sent, query = client.call(VALUE), client.call(QUERY)
    client.protocol.lost(errors.Unreachable("gone"))
    unsent = client.call(VALUE)
    client.bind(OTHER)

    assert errors.OutcomeUnknown is refuse(client, sent, refusal("no"))
    assert wire.Failure is refuse(client, query, refusal("no"))
    assert wire.Failure is refuse(client, unsent, refusal("no"))


def test_a_refusal_by_the_next_server_leaves_the_outcome_unknown() -> None:
    first, second = ManualClient(), ManualClient()
    first.bind(ONE)
    second.bind(OTHER)
    call = first.call(VALUE)
    second.protocol.calls.take_over(call, 0.0)

    assert errors.OutcomeUnknown is refuse(second, call, errors.PermissionDenied("no"))


def test_the_same_server_knows_that_it_has_not_executed_a_call() -> None:
    client = ManualClient()
    client.bind(ONE)
    call = client.call(VALUE)
    client.protocol.lost(errors.Unreachable("gone"))
    client.bind(ONE)

    assert wire.Failure is refuse(client, call, errors.PermissionDenied("no"))


@pytest.mark.parametrize("error", [ValueError("bad"), errors.DeadlineExceeded("late")])
def test_a_restarted_server_still_reports_what_is_no_refusal(error) -> None:
    client = ManualClient()
    client.bind(ONE)
    call = client.call(VALUE)
    client.protocol.lost(errors.Unreachable("gone"))
    client.bind(OTHER)

    assert wire.Failure is refuse(client, call, error)


def test_an_exception_of_the_user_with_the_name_of_a_refusal_is_kept() -> None:
    client = ManualClient()
    client.bind(ONE)
    call = client.call(VALUE)
    client.protocol.lost(errors.Unreachable("gone"))
    client.bind(OTHER)
    frame = decode_frame(encode_failure(call.number, errors.PermissionDenied("no")))
    client.give(msgspec.structs.replace(frame, kind="declared"))

    assert [wire.Failure] == [type(each) for each in client.outcomes()]
