"""Runs a section of the benchmark for as long as the machine needs."""

from collections.abc import AsyncIterator, Callable

from msgspec.structs import replace

from tools.bench.samples import Options, Sample


async def measure_with_calls(
    section: Callable[[Options], AsyncIterator[Sample]], options: Options
) -> list[Sample]:
    """Return the samples. A busy machine may finish no call in a round; then use longer rounds."""
    for factor in (1, 4, 16):
        samples = [
            each async for each in section(replace(options, seconds=factor * options.seconds))
        ]
        if any(each.errors for each in samples) or all(each.figures["rate"] for each in samples):
            break
    return samples
