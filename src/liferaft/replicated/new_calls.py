"""`NewCallCheck`: applies the limits of `serialization.admission` to a command or a query."""

import operator
from collections.abc import Callable
from typing import Any, Final

import msgspec

from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.serialization import admission
from liferaft.serialization.item_counts import UNCOUNTED_BYTES_MAX, check_item_counts


class NewCallCheck:
    """Refuses costly arguments of one method. It decodes only those whose bytes are suspicious."""

    def __init__(self, method: MethodSignature, *, any_needs_admission: bool) -> None:
        codec = self._codec = method.arguments
        self._values_in = getattr(method.function, admission.CARRIES, None)
        self._always_decodes = codec.needs_admission or (codec.has_any and any_needs_admission)
        self.is_needed: Final = bool(
            self._values_in or self._always_decodes or codec.has_any or codec.has_decimals
        )
        """If False, only arguments above `UNCOUNTED_BYTES_MAX` can be refused."""

    def check(
        self, arguments: msgspec.Raw, run: Callable[[Callable[[], Any]], Any] = operator.call
    ) -> None:
        """Raise `InvalidArgument` for arguments beyond a limit. Their hooks run inside `run`."""
        codec = self._codec
        is_large = len(arguments) > UNCOUNTED_BYTES_MAX
        if is_large:
            codec.check(check_item_counts, arguments)
        if not self.is_needed:
            return
        data = bytes(arguments)
        has_counter = admission.may_have_counter(data)
        if self._values_in is not None:
            for each in self._values_in(*codec.decode(data)) if has_counter or is_large else ():
                codec.check(admission.check_carried, each)
        elif self._always_decodes or has_counter or admission.may_have_large_decimal(data):
            run(lambda: admission.admit_on_node(codec.decode, data))


def checks_of(interface: Interface) -> dict[str, NewCallCheck]:
    """Return the check of each method. `Any` may stand for each class of the interface."""
    methods = interface.methods.values()
    is_needed = any(
        each.arguments.needs_admission or each.result.needs_admission for each in methods
    )
    return {each.name: NewCallCheck(each, any_needs_admission=is_needed) for each in methods}
