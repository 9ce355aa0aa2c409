"""The steps for systemd and Docker, as far as they can be checked without either."""

import re
import subprocess

import pytest

from tests.docs.pages import ROOT

GUIDES = ROOT / "docs/guides/operations"


def test_the_folder_is_given_to_a_user_that_exists_already() -> None:
    (step,) = re.findall(r"^.*useradd.*$", (GUIDES / "deployment.md").read_text(), re.MULTILINE)
    machine = ["id() { true; }", "useradd() { return 9; }", "chown() { echo given; }"]
    script = "\n".join([*machine, *re.findall(r"`(.+?)`", step)])

    assert "given\n" == subprocess.check_output(["bash", "-ec", script], text=True)


@pytest.mark.parametrize("change", ["apply -k", "set env"])
@pytest.mark.parametrize("status", [0, 1, 3])
def test_kubernetes_restarts_the_nodes_only_if_they_are_healthy(change: str, status: int) -> None:
    guide = (GUIDES / "docker-and-kubernetes.md").read_text()
    (step,) = re.findall(rf"^.* liferaft status\W+kubectl {change} .*$", guide, re.MULTILINE)
    kubectl = f'kubectl() {{ if [ "$1" = exec ]; then return {status}; fi; echo changed; }}'

    output = subprocess.check_output(["bash", "-c", f"{kubectl}\n{step}\ntrue"], text=True)

    assert (status == 0) == ("changed" in output)


def test_all_files_name_the_image_that_the_guide_builds() -> None:
    deploy = ROOT / "deploy"
    files = [GUIDES / "docker-and-kubernetes.md", deploy / "Dockerfile", deploy / "compose.yaml"]
    text = "".join(each.read_text() for each in files)
    kustomization = (deploy / "kubernetes/kustomization.yaml").read_text()
    (tag,) = re.findall(r'/liferaft, newTag: "(.+)"', kustomization)
    named = re.findall(r"(?: -t|push|FROM|image:) (?:\S+/)?(liferaft\S*)", text)

    assert {f"liferaft:{tag}"} == set(named)


@pytest.mark.parametrize("folder", ["/certs/", "/cluster/", "/deploy/cluster/"])
def test_git_ignores_the_keys_that_the_guides_write(folder: str) -> None:
    assert folder in (ROOT / ".gitignore").read_text().splitlines()
