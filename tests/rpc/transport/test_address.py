"""Parsing addresses, and the messages for malformed ones."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from liferaft.errors import AddressError
from liferaft.rpc.transport.address import Address, parse_address, parse_addresses


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:7400", Address("tcp", "127.0.0.1", 7400)),
        (" 127.0.0.1:0 ", Address("tcp", "127.0.0.1", 0)),
        ("node-1.example.org:65535", Address("tcp", "node-1.example.org", 65535)),
        ("[::1]:7400", Address("tcp", "::1", 7400)),
        ("unix:/run/liferaft.sock", Address("unix", "/run/liferaft.sock")),
        ("unix:relative", Address("unix", "relative")),
        ("memory:a", Address("memory", "a")),
    ],
)
def test_an_address_is_parsed_and_formatted(text: str, address: Address) -> None:
    assert address == parse_address(text)
    assert text.strip() == str(address)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "the address is empty"),
        ("   ", "the address is empty"),
        ("localhost", "has no port: use host:port"),
        (":7400", "no host before the port: use, for example, 127.0.0.1:7400"),
        ("::1:7400", r"an IPv6 address as \[::1\]:7400"),
        ("http://n1:7401", "is a URL: leave out http://, and use host:port"),
        ("n1:7401,n2:7401", "only one address is possible here"),
        ("n1:7401;n2:7401", "write a list as host:port,host:port"),
        ("[n1:7401", "write a list as host:port,host:port"),
        ("[::1]", "is not an IPv6 address with a port"),
        ("[::1", "is not an IPv6 address with a port"),
        ("[localhost]:7400", "is not an IPv6 address with a port"),
        ("host:", "has no port number after the last colon"),
        ("host:port", "has no port number after the last colon"),
        ("host:-1", "has no port number after the last colon"),
        ("host:+1", "has no port number after the last colon"),
        ("host:\u0661", "has no port number after the last colon"),
        ("host:65536", "not between 0 and 65535"),
        ("host:" + "9" * 5000, "not between 0 and 65535"),
        ("a b:1", "is not a host with a port"),
        ("tcp//host:1", "is not a host with a port"),
        ("user@host:1", "is not a host with a port"),
        ("a\x00b:1", "characters that are not allowed"),
        ("a\nb:1", "characters that are not allowed"),
        ("x" * 64 + ":1", "is not a valid host name"),
        ("a..b:1", "is not a valid host name"),
        ("name:model", "names registered servers, but this address must be host:port"),
        ("PYRO:shop@host:9090", r"address of Pyro.*connect\(Class, 'host:9090', name='shop'\)"),
        ("PYRONAME:shop", r"address of Pyro.*connect\(Class, 'name:shop'\)"),
        ("unix:", "ends after the colon: use, for example, unix:/"),
        ("memory:", "ends after the colon: use, for example, memory:"),
    ],
)
def test_a_malformed_address_is_reported_with_advice(text: str, sentence: str) -> None:
    with pytest.raises(AddressError, match=sentence) as caught:
        parse_address(text)

    assert "\n" not in str(caught.value)


@pytest.mark.slow
@settings(deadline=None)
@given(st.text())
def test_any_text_is_an_address_or_an_address_error(text: str) -> None:
    try:
        address = parse_address(text)
    except AddressError:
        return

    assert address == parse_address(str(address))


def test_a_list_of_addresses_keeps_its_order() -> None:
    addresses = parse_addresses("b:2, a:1,unix:/x")

    assert ["b:2", "a:1", "unix:/x"] == [str(address) for address in addresses]


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "is empty"),
        ("a:1,", "is empty"),
        ("a:1,b", "no port"),
        ("a:1,b:2,a:1", "a:1 is listed"),
    ],
)
def test_a_list_is_refused_for_any_part_of_it(text: str, sentence: str) -> None:
    with pytest.raises(AddressError, match=sentence):
        parse_addresses(text)


def test_an_entry_of_peers_is_not_taken_as_a_host_name() -> None:
    with pytest.raises(AddressError, match="node name: write 'db:7401'"):
        parse_address("n1=db:7401")
