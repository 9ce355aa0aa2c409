"""The command refuses wrong arguments in one line. test_page.py runs it in a process."""

import logging

import pytest

from liferaft_playground.__main__ import APP


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("--listen 0.0.0.0:7481", "Use a loopback address"),
        ("--listen [::]:7481", "can be reached from other machines"),
        ("--listen :7481", "has no host"),
        ("--listen unix:0.0.0.0", "give host:port"),
        ("missing:Class", "no module 'missing'"),
    ],
)
def test_invalid_arguments(
    arguments: str, said: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("LIFERAFT_INSECURE", "true")  # It must not open the page to the network.
    monkeypatch.setattr(logging.getLogger("liferaft"), "setLevel", lambda _: None)

    status = APP(arguments, result_action="return_value")

    [line] = capsys.readouterr().err.splitlines()
    assert 2 == status
    assert said in line
