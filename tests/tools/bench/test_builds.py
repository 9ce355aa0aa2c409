"""The benchmark measures the build that its tables name."""

import subprocess
from pathlib import Path

from tools.bench.builds import compiled_build


def test_the_compiled_build_is_used_until_the_source_changes(tmp_path: Path) -> None:
    source = tmp_path / "src/liferaft/__init__.py"
    installed = tmp_path / ".venv/compiled/lib/python3/site-packages/liferaft/__init__.py"
    for file in (source, installed):
        assert compiled_build(tmp_path) is None
        file.parent.mkdir(parents=True)
        file.write_text("print(__file__, end='')")

    build = compiled_build(tmp_path)
    assert build is not None
    assert bytes(installed) == subprocess.check_output([*build.python, "-c", "import liferaft"])

    source.write_text("")
    assert compiled_build(tmp_path) is None
