"""`InitialValues`: keeps a value from `__init__` from changing after a caller has seen it.

`__init__` runs at each load, and its values count for all attributes that the state lacks: in a new
actor, and in one that is older than an attribute. If such a value *varies* between runs, no query
may read it before a command has saved it. Otherwise it can only change with a release. So the store
remembers the first one, and the older actors get that.
"""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from liferaft.actors.mail import InitialValue
from liferaft.actors.state.attributes import AttributeTypes, StoredNames, StoredState
from liferaft.actors.state.clock_reads import attributes_from_clock
from liferaft.actors.state.histories import HistoryHead
from liferaft.errors import ConfigurationError
from liferaft.replicated.state.encoding import CUSTOM_STATE
from liferaft.replicated.state.history import History
from liferaft.rpc.wire.codec import encode
from liferaft.serialization.stored.encoding_check import EncodingCheck

_decode_state: Final = msgspec.msgpack.Decoder(StoredState).decode


class InitialValues:
    """Compares the instance from which `types` were made with further new ones, the `others`."""

    def __init__(
        self, instance: object, others: Sequence[object], types: AttributeTypes, names: StoredNames
    ) -> None:
        self._types = types
        self._names = names
        self.varying: Final[dict[str, str]] = {}
        """The stored name of each attribute whose initial value varies."""
        self.constant: Final[dict[str, bytes]] = {}
        """For each other stored name, an encoded `StoredState` with only its initial value."""
        self.remembered: dict[str, InitialValue] = {}
        """The store's answer to `constant`."""
        from_clock = attributes_from_clock(type(instance))
        for name, stored in names.by_attribute.items():
            if name not in from_clock and all(self._has_first_value(each, name) for each in others):
                if name in types.first and name != CUSTOM_STATE:
                    self.constant[stored] = self._state_with(name, vars(instance)[name])
            elif name == CUSTOM_STATE:
                # The attributes of such a class have no codecs.
                for attribute, value in getattr(instance, "__dict__", {}).items():
                    if any(repr(value) != repr(vars(each).get(attribute)) for each in others):
                        self.varying[attribute] = stored
            else:
                self.varying[name] = stored

    def fill(self, instance: object, state: StoredState, version: int) -> StoredState:
        """Add the attributes that came with `version` to a state of it that lacks them."""
        for stored, value in self.remembered.items():
            if stored in state.attributes or value.version != version:
                continue
            name = self._names.attribute_of.get(stored)
            if name in self.varying:
                continue  # The actors must not share a placeholder where each now gets its own ID.
            # The remembered value is that for the key "", and this actor may need another one.
            if value.reads_key and (name is None or not self._has_first_value(instance, name)):
                continue
            if stored in self._names.all:
                added = _decode_state(value.state)
                state = StoredState(
                    state.attributes | added.attributes,
                    state.defaults + added.defaults,
                    state.heads | added.heads,
                    state.forms | added.forms,
                )
        return state

    def _state_with(self, name: str, value: object) -> bytes:
        stored = self._names.by_attribute[name]
        defaults = tuple(sorted(self._types.codecs[name].default_digests))
        state = StoredState({stored: self._types.first[name]}, defaults)
        if name in self._types.forms:
            state.forms[stored] = self._types.forms[name]
        if isinstance(value, History):
            state.heads[stored] = HistoryHead(None, value.first_index, value.first_index)
        return encode(state)

    def _has_first_value(self, instance: Any, name: str) -> bool:
        if name == CUSTOM_STATE:
            value = instance.liferaft_snapshot()
        elif name in vars(instance):
            value = vars(instance)[name]
        else:
            return name not in self._types.first
        check = EncodingCheck(may_share=True)
        value = value[:] if isinstance(value, History) else value
        try:
            body = self._types.codecs[name].encode(value, name, check)
        except ConfigurationError:
            return False  # The first value could be stored. A command reports that this one cannot.
        return body == self._types.first.get(name)
