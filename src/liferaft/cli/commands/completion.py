"""`liferaft completion`: the script with which a shell completes commands and options."""

from typing import Literal

from liferaft.cli.exits import ExitStatus
from liferaft.cli.main import create_app


def completion(shell: Literal["bash", "zsh", "fish"], /) -> int:
    """Print a completion script: `source <(liferaft completion bash)`.

    Parameters
    ----------
    shell
        Your shell.
    """
    print(create_app("").generate_completion(shell=shell))
    return ExitStatus.OK
