"""`liferaft certs`, and commands that use its certificates and tokens."""

from pathlib import Path
from typing import Protocol

import pytest
from cryptography import x509

import liferaft
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus


class Greeter(Protocol):
    def greet(self, name: str) -> str: ...


class GreeterObject:
    def greet(self, name: str) -> str:
        return f"hello {name}"


@pytest.mark.slow
def test_commands_connect_with_the_created_certificates_and_tokens(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = str(tmp_path)
    assert 0 == main.run(["certs", "authority", directory])
    assert 0 == main.run(["certs", "issue", directory, "host", "--host", "127.0.0.1"])
    assert 0 == main.run(["certs", "token", f"--file={tmp_path / 'tokens.json'}", "--name=web"])
    authority, _, token = capsys.readouterr().out.split()
    assert token not in (tmp_path / "tokens.json").read_text()
    (tmp_path / "token").write_text(token)
    tls = liferaft.Tls(certificate=str(tmp_path / "host.crt"), key=str(tmp_path / "host.key"))
    tokens = liferaft.Tokens.from_file(tmp_path / "tokens.json")

    with liferaft.serve(GreeterObject(), Greeter, "127.0.0.1:0", tls=tls, tokens=tokens) as host:
        call = ["call", host.address, "greet", "you", "--tls-authority", authority]
        assert 0 == main.run([*call, "--token-file", str(tmp_path / "token")])
        assert ExitStatus.REFUSED == main.run(call)
        monkeypatch.setenv("LIFERAFT_TOKEN", token)
        assert 0 == main.run(call)
        assert 0 == main.run(["describe", host.address, "--tls-authority", authority])

    told = capsys.readouterr()
    assert 2 == told.out.count('"hello you"')
    assert "The object Greeter (Greeter)" in told.out
    assert "requires a token" in told.err
    assert token not in told.out + told.err


def test_existing_files_are_only_overwritten_with_force(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = str(tmp_path)
    assert ExitStatus.USAGE == main.run(["certs", "issue", directory, "host"])
    assert 0 == main.run(["certs", "authority", directory])
    assert ExitStatus.USAGE == main.run(["certs", "authority", directory])
    assert 0 == main.run(["certs", "authority", directory, "--force"])
    assert "run `liferaft certs authority " in capsys.readouterr().err


def test_a_certificate_that_is_issued_again_keeps_its_roles(tmp_path: Path) -> None:
    issue = ["certs", "issue", str(tmp_path), "web", "--force"]
    assert 0 == main.run(["certs", "authority", str(tmp_path)])
    subjects = []
    for options in (["--role=admin"], [], ["--role=client"]):
        assert 0 == main.run([*issue, *options])
        found = x509.load_pem_x509_certificate((tmp_path / "web.crt").read_bytes())
        subjects.append(found.subject.rfc4514_string())

    assert ["CN=web,OU=liferaft:admin"] * 2 + ["CN=web,OU=liferaft:client"] == subjects
