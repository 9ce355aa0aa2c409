"""`NewCallCheck`: applies the limits of `serialization.admission` to a command or a query."""

import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from liferaft.rpc.schema.interface import MethodSignature
from liferaft.serialization.admission import costs
from liferaft.serialization.admission.item_counts import UNCOUNTED_BYTES_MAX, check_item_counts


class NewCallCheck:
    """Refuses costly arguments of one method. It decodes them if their types allow such a value."""

    def __init__(self, method: MethodSignature) -> None:
        codec = self._codec = method.arguments
        self._values_in = getattr(method.function, costs.CARRIES, None)
        self.is_needed: Final = bool(
            self._values_in or codec.needs_admission or codec.has_any or codec.has_decimals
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
        if self._values_in is not None:
            if is_large or costs.may_have_counter(bytes(arguments)):
                for each in self._values_in(*codec.decode(arguments)):
                    codec.check(costs.check_carried, each)
        elif self.is_needed:
            run(lambda: codec.check(partial(costs.admit_on_node, codec.decode), arguments))
