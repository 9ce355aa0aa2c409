"""`NewCallCheck`: applies the limits of `serialization.admission` to a command or a query."""

import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from liferaft.rpc.schema.interface import MethodSignature
from liferaft.serialization import admission
from liferaft.serialization.item_counts import UNCOUNTED_BYTES_MAX, check_item_counts
from liferaft.serialization.values import may_have_limited_codec


class NewCallCheck:
    """Refuses costly arguments of one method. It decodes only those whose bytes are suspicious."""

    def __init__(self, method: MethodSignature) -> None:
        codec = self._codec = method.arguments
        self._values_in = getattr(method.function, admission.CARRIES, None)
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
        if not self.is_needed:
            return
        data = bytes(arguments)
        has_counter = admission.may_have_counter(data)
        if self._values_in is not None:
            for each in self._values_in(*codec.decode(data)) if has_counter or is_large else ():
                codec.check(admission.check_carried, each)
            return
        is_suspicious = codec.needs_admission or has_counter or may_have_limited_codec(data)
        if is_suspicious or admission.may_have_large_decimal(data):
            decode = partial(codec.decode, is_new=True)
            run(lambda: codec.check(partial(admission.admit_on_node, decode), data))
