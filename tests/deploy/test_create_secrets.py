"""deploy/kubernetes/create-secrets.sh, with shell scripts in place of kubectl and liferaft."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

# A secret is a directory. A command fails if it contains the text in FAIL.
KUBECTL = """
case $1 in
config) printf %s "$NAMESPACE" ;;
get) [ ! -d "secrets/$3" ] || cat "secrets/$3/authority.crt" ;;
create)
    mkdir "secrets/$4"
    for each; do
        case $each in
        --from-file=*) cp "${each#*=}" "secrets/$4" ;;
        --from-literal=*) pair=${each#*=}; echo "${pair#*=}" > "secrets/$4/${pair%=*}" ;;
        esac
    done ;;
*) exit 1 ;;
esac
"""
LIFERAFT = """
if [ "$2" = authority ]; then name=authority; else name=$4; fi
echo $$ > "$3/$name.key"
echo $$ "$@" > "$3/$name.crt"
"""
START = '#!/bin/sh -e\ncase "$*" in *"$FAIL"*) exit 1 ;; esac'


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    Path("secrets").mkdir()
    for name, text in (("kubectl", KUBECTL), ("liferaft", LIFERAFT)):
        Path(name).write_text(START + text)
        Path(name).chmod(0o755)


def create(
    folder: str = "my keys", *, namespace: str = "shop", fail: str = "no command"
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [ROOT / "deploy/kubernetes/create-secrets.sh", folder],
        env=os.environ | {"NAMESPACE": namespace, "FAIL": fail},
        capture_output=True,
        text=True,
        check=False,
    )


def files(folder: str = ".") -> dict[str, str]:
    paths = [each for each in Path(folder).rglob("*") if each.is_file()]
    return {str(each.relative_to(folder)): each.read_text() for each in paths}


@pytest.mark.parametrize(("namespace", "host"), [("shop", "shop.svc"), ("", "default.svc")])
def test_the_secret_of_the_nodes_fits_the_current_namespace(namespace: str, host: str) -> None:
    create(namespace=namespace)
    secret = files("secrets/liferaft-node")

    assert {"authority.crt", "node.crt", "node.key", "tokens.json"} == set(secret)
    assert secret["node.crt"].endswith(f"--role peer --host *.liferaft.{host}\n")
    assert "[]\n" == secret["tokens.json"]


def test_each_other_secret_has_only_its_own_key_and_role() -> None:
    create()
    for name in ("admin", "worker", "client"):
        secret = files(f"secrets/liferaft-{name}")

        assert {"authority.crt", f"{name}.crt", f"{name}.key"} == set(secret)
        assert secret[f"{name}.crt"].endswith(f"--role {name}\n")


def test_the_script_names_the_folder_and_hides_its_keys() -> None:
    assert "Keep the folder my keys" in create().stdout
    assert 0o700 == Path("my keys").stat().st_mode & 0o777
    assert "**/*.key" == (ROOT / ".dockerignore").read_text().splitlines()[-1]


def test_a_second_run_changes_nothing() -> None:
    create()
    before = files()

    assert 0 == create().returncode
    assert before == files()


@pytest.mark.parametrize("command", ["get secret", "--role admin", "generic liferaft-worker"])
def test_a_run_after_a_failure_adds_only_what_is_missing(command: str) -> None:
    assert 1 == create(fail=command).returncode
    before = files()

    assert 0 == create().returncode
    assert before.items() <= files().items()
    assert 4 == len(list(Path("secrets").iterdir()))


@pytest.mark.parametrize(
    ("folder", "namespace", "reason"),
    [
        ("other", "shop", "its authority is not in other"),
        ("my keys", "test", "is for the namespace shop"),
        ("--help", "shop", "Usage"),
    ],
)
def test_a_wrong_folder_is_refused(folder: str, namespace: str, reason: str) -> None:
    create(fail="generic liferaft-worker")
    before = files()
    refused = create(folder, namespace=namespace)

    assert 1 == refused.returncode
    assert reason in refused.stderr
    assert before == files()


def test_a_secret_without_an_authority_is_named() -> None:
    Path("secrets/liferaft-admin").mkdir()
    before = files()
    refused = create()

    assert 1 == refused.returncode
    assert "the secret liferaft-admin" in refused.stderr
    assert before == files()
