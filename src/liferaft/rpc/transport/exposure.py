"""The rule that decides whether a listener may use an address that other machines can reach.

Every listener of liferaft describes itself as an `Exposure`, and `check_exposure` decides.
"""

import msgspec

from liferaft.errors import AddressError
from liferaft.rpc.transport.address import Address


class Exposure(msgspec.Struct, frozen=True, kw_only=True):
    """The access that a listener gives, its protection, and the risks that the user accepts.

    - `name`: the listener in messages, such as "the dashboard". `advice` ends a refusal.
    - `serves_data`: False if it executes nothing, and shows no data of the hosted objects.
    - `lends_credentials`: it passes requests on with its own access to a server.
    - `is_encrypted`: it uses TLS. `checks_clients`: it requires a certificate or a token.
    - `allows_plaintext`: the user accepts traffic without TLS and clients without credentials, as
      with the setting `insecure`.
    - `allows_anyone`: the user accepts that every client gets the lent credentials. The setting
      `insecure` never implies this, because nodes and clients share it for other purposes.
    """

    name: str
    advice: str = ""
    serves_data: bool = True
    lends_credentials: bool = False
    is_encrypted: bool = False
    checks_clients: bool = False
    allows_plaintext: bool = False
    allows_anyone: bool = False


def check_exposure(address: Address, exposure: Exposure) -> None:
    """Raise `AddressError` unless the listener may use this address."""
    if address.is_loopback or not exposure.serves_data:
        return
    if exposure.lends_credentials and not (exposure.checks_clients or exposure.allows_anyone):
        risk = f"{exposure.name} would give its own access to every process there"
    elif not (exposure.is_encrypted or exposure.allows_plaintext):
        risk = f"without TLS every process there could read the traffic of {exposure.name}"
    elif not (exposure.checks_clients or exposure.allows_plaintext):
        risk = f"TLS alone keeps no process there from calling {exposure.name}"
    else:
        return
    raise AddressError(
        f"{address} can be reached from other machines, and {risk}. {exposure.advice}"
    )
