"""`JsonCodec` with the compiler that the library uses in each mode."""

from liferaft.serialization.compiler import Compiler
from liferaft.serialization.modes import Mode
from liferaft.serialization.readable.compilers import ReadableCompiler
from liferaft.serialization.values import JsonCodec


def json_codec(hint, mode=Mode.JSON, **options):
    compiler = ReadableCompiler if mode in (Mode.JSON, Mode.RESPONSE) else Compiler
    return JsonCodec(hint, mode=mode, compiler=compiler, **options)
