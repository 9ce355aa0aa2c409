"""A program that reads cases as JSON, and prints what the installed liferaft does with them.

It has a process of its own, because other tests register codecs, and fill the caches of `typing`.
A change of the notation here would need a new recording, so leave it as it is.
"""

import datetime as dt
import enum
import gc
import hashlib
import json
import re
import sys
from collections import deque
from fractions import Fraction
from pathlib import Path, PurePath
from types import SimpleNamespace

import adapter
import classes
import msgspec
import numpy as np
import pydantic

LENGTH_MAX = 160
"""Of a longer result, the corpus has the beginning and a digest."""

FORMS_WITH_TEXTS = ("call", "timer")
"""The text of these refusals is replicated state: it becomes a reply, or a command catches it."""

USUAL_WORDS = (
    "Desk.echo was executed, but returned an invalid result: ",
    "invalid timer: ",
    "Desk.echo(value): ",
    ". No timer was changed, but the earlier changes of this command remain",
)
"""Nearly each refusal has some of these words, so the corpus leaves them out."""

PYDANTIC_DETAILS = re.compile(r"(validation errors? for [^\n]+)\n.*?(?= - at `|\Z)", re.DOTALL)
"""This part of a text is pydantic's, and has its version."""


def picture(value):
    """Return all that a program can see of a value, alike for all versions and hash seeds."""
    cls = type(value)
    name = cls.__name__
    if isinstance(value, enum.Enum):
        return f"{name}({value.value!r})"
    if isinstance(value, dt.datetime | dt.time):
        zone = getattr(value.tzinfo, "key", value.tzinfo and type(value.tzinfo).__name__)
        return f"{name}({value.isoformat()}, {zone}, fold={value.fold})"
    if isinstance(value, np.ndarray | np.generic):
        return f"{name}({value.tolist()}, {value.dtype.str}, writeable={value.flags.writeable})"
    if isinstance(value, memoryview | msgspec.Raw):
        return f"{name}({bytes(value)!r})"
    if isinstance(value, pydantic.SecretStr | pydantic.SecretBytes | pydantic.Secret):
        return f"{name}({picture(value.get_secret_value())})"
    if isinstance(value, dict | list | tuple | deque | set | frozenset):
        return _picture_of_container(value)
    if isinstance(value, pydantic.BaseModel):
        hidden = sorted(value.model_fields_set), value.model_extra, value.__pydantic_private__
        fields = {key: each for key, each in vars(value).items() if key != "_sa_instance_state"}
        return f"{name}({_picture_of_fields(fields)}, {picture(hidden)})"
    if isinstance(value, msgspec.Struct):
        return f"{name}({_picture_of_fields(msgspec.structs.asdict(value))})"
    if hasattr(cls, "__dataclass_fields__") or hasattr(cls, "__attrs_attrs__"):
        slots = [each for each in getattr(cls, "__slots__", ()) if not each.startswith("__")]
        fields = [*getattr(cls, "__dataclass_fields__", ()), *getattr(value, "__dict__", ())]
        found = {each: getattr(value, each, ...) for each in sorted({*slots, *fields})}
        return f"{name}({_picture_of_fields(found)})"
    return repr(value)


def _picture_of_fields(fields):
    return ", ".join(f"{name}={picture(each)}" for name, each in fields.items())


def _picture_of_container(value):
    if isinstance(value, dict):
        items = [f"{picture(key)}: {picture(each)}" for key, each in value.items()]
    else:
        items = list(map(picture, value))
    if isinstance(value, set | frozenset):
        items.sort()
    for setting in ("maxlen", "default_factory"):
        if getattr(value, setting, None) is not None:
            items.append(f"{setting}={getattr(value, setting)}")
    start, end = {list: "[]", dict: "{}", tuple: "()"}.get(type(value)) or (
        f"{type(value).__name__}(",
        ")",
    )
    return start + ", ".join(items) + end


def shortened(text):
    text = text.encode("ascii", "backslashreplace").decode().replace("\n", "\\n").strip()
    if len(text) <= LENGTH_MAX:
        return text
    return f"{text[: LENGTH_MAX - 20]}... #{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def refusal(error, form):
    if form not in FORMS_WITH_TEXTS:
        return "refused"
    text = PYDANTIC_DETAILS.sub(r"\1", str(error))
    for words in USUAL_WORDS:
        text = text.replace(words, "")
    return shortened(f"refused: {text}")


def described(function):
    try:
        result = function()
    except adapter.REFUSALS:
        return "refused"
    if not result:
        return None
    return shortened(result if type(result) is str else str(msgspec.to_builtins(result)))


def transferred(form, write, read, value):
    """Return the bytes of a value in one form, and what they decode to."""
    is_sent = isinstance(value, classes.Sent)
    try:
        data = value.encoded(form, adapter.Uses) if is_sent else write(value)
    except adapter.REFUSALS as error:
        return refusal(error, form)
    try:
        after = picture(read(data, value.writer if is_sent else None))
    except adapter.REFUSALS as error:
        outcome = refusal(error, form)
    else:
        outcome = "same" if after == picture(value) else shortened(after)
    return f"-> {outcome}" if is_sent else f"{shortened(repr(data))} -> {outcome}"


def at_each_level(last_level, subject, function, *arguments):
    """Yield the result of the first level, and that of each level which changes it."""
    level = 1
    earlier = None
    while level is not None:
        with adapter.rules_of(level) as asked:
            result = function(*arguments)
        if result != earlier:
            yield subject if level == 1 else f"{subject} from level {level}", result
        earlier = result
        level = min((each for each in asked if level < each <= last_level), default=None)


def observe(annotation, values, last_level):
    """Return the results of one case by their subjects. The key "" has those of the type."""
    namespace = dict(vars(classes))
    hint = eval(annotation, namespace)  # noqa: S307 - the corpus is part of the tests
    case = hint if isinstance(hint, classes.Knowing) else SimpleNamespace(hint=hint, known=())
    uses = adapter.Uses(case.hint, case.known)
    facts = {subject: described(function) for subject, function in uses.facts().items()}
    results = {"": {subject: each for subject, each in facts.items() if each is not None}}
    for source in values:
        value = eval(source, namespace)  # noqa: S307
        found = results[source] = {}
        if isinstance(value, classes.Replacing):
            found["narrowed limit"] = str(adapter.narrowed_limit(value.old, case.hint))
            continue
        for form, functions in uses.forms().items():
            found.update(at_each_level(last_level, form, transferred, form, *functions, value))
        if isinstance(value, pydantic.BaseModel | classes.Money | Fraction | PurePath | complex):
            found.update(at_each_level(last_level, "compared", compared, value))
    return results


def compared(value):
    try:
        return f"{shortened(repr(adapter.compared_bytes(value)))} -> same"
    except adapter.REFUSALS:
        return "refused"


def main():
    gc.disable()  # The process is short, and makes many classes.
    sys.path.append(str(Path(__file__).parents[3]))  # for `tests.real_models`
    cases, last_level = json.load(sys.stdin)
    results = {}
    for annotation, values in cases.items():
        try:
            with adapter.sharing_records():
                results[annotation] = observe(annotation, values, last_level)
        except Exception as error:  # noqa: BLE001 - the other cases must still be compared
            results[annotation] = {"": {"crash": shortened(repr(error))}}
    json.dump(results, sys.stdout)


if __name__ == "__main__":
    main()
