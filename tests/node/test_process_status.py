"""What real nodes report while an operator's usual faults happen."""

import json
import shutil
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

import liferaft
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.recipes import Store
from liferaft.rpc.server.access import add_token
from tests.cli.provisioned import NODES, Provisioned
from tests.docs.pages import wait_until
from tools.chaos.loop_disk import LoopDisk, enter_private_mounts
from tools.chaos.requirements import Requirement, missing_requirements

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Provisioned]:
    with ExitStack() as stack:
        yield Provisioned(tmp_path, stack)


def test_the_status_the_logs_and_the_probes_explain_each_fault(cluster: Provisioned) -> None:
    cluster.start("n1", "--log-format=json")
    assert wait_until(lambda: "not a member" in cluster.get("n1", "/readyz")[1])
    assert 200 == cluster.get("n1", "/livez")[0]
    for node in NODES[1:]:
        cluster.start(node, "--log-format=json")
    healthy = cluster.wait_for(
        lambda s: s.leader and not any(f.not_ready for f in s.nodes.values())
    )
    assert "became_leader" in {each.kind for each in healthy.events}
    with pytest.raises(liferaft.PermissionDenied):
        liferaft.Admin(cluster.client()).state("KeyValue")

    cluster.processes["n3"].send_signal(signal.SIGSTOP)
    cluster.wait_for(lambda s: [e.section for e in s.problems] == ["a-node-is-paused-or-stuck"])
    cluster.kill("n3")

    other = cluster.directory / "other"
    make_authority(other, name="another cluster")
    issue_certificate(other, "n3", hosts=[cluster.host("n3")], days=100)
    wrong = [f"--tls-certificate={other}/n3.crt", f"--tls-key={other}/n3.key"]
    cluster.start("n3", "--log-format=json", *wrong)
    cluster.wait_for(lambda s: [e.section for e in s.problems] == ["a-certificate-is-wrong"])
    assert wait_until(lambda: "the client's certificate is not valid" in cluster.log("n1"))

    cluster.kill("n2")
    lost = cluster.wait_for(lambda s: "voters that answer: 1 of 3" in str(s.problems))
    assert ("unavailable", {"n2", "n3"}) == (lost.health, set(lost.unreachable))
    assert [200, 503] == [cluster.get("n1", path)[0] for path in ("/livez", "/readyz")]

    # The right files take effect without a restart.
    for suffix in ("crt", "key"):
        shutil.copy(cluster.directory / f"n3/n3.{suffix}", other)
    cluster.wait_for(lambda s: [*map(str, s.problems)] == ["n2: unreachable"])
    lines = [json.loads(line) for node in NODES for line in cluster.log(node).splitlines()]
    for step in ("election timeout", "is a candidate", "voted for n", "voted for this node"):
        assert any(step in line["message"] and line["level"] == "info" for line in lines), step


def test_a_leader_whose_certificate_has_ended_hands_over_to_the_voter_with_a_valid_one(
    cluster: Provisioned, monkeypatch: pytest.MonkeyPatch
) -> None:
    def install_certificate(node: str) -> None:
        authority = cluster.directory / "authority"
        issued = issue_certificate(authority, node, hosts=[cluster.host(node)], days=1, force=True)
        for each in (issued.with_suffix(".key"), issued):
            each.replace(cluster.directory / node / each.name)

    def end_certificate(node: str) -> None:
        with monkeypatch.context() as patch:
            past = datetime.now(UTC) - timedelta(minutes=1)
            end_at = x509.CertificateBuilder.not_valid_after
            patch.setattr(x509.CertificateBuilder, "not_valid_after", lambda b, _: end_at(b, past))
            install_certificate(node)
        assert wait_until(lambda: "has ended, so new connections fail" in cluster.log(node))

    cluster.start_all()
    liferaft.Admin(cluster.client("admin")).prioritize("n1", 5)
    cluster.wait_for(lambda s: s.leader == "n1" and s.health == "healthy")

    end_certificate("n2")
    end_certificate("n1")
    cluster.wait_for(lambda s: s.leader == "n3")
    with Store(cluster.client()) as store:
        store.put("color", "blue")
    install_certificate("n1")
    cluster.wait_for(lambda s: s.leader == "n1")


def test_the_status_reports_the_certificate_in_use_and_files_that_cannot_be_loaded(
    tmp_path: Path,
) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, ("n1",))
        folder = cluster.directory / "n1"
        lasting = {name: (folder / name).read_bytes() for name in ("n1.crt", "n1.key")}
        ending = issue_certificate(
            cluster.directory / "authority", "n1", hosts=[cluster.host("n1")], days=1, force=True
        )
        for each in (ending, ending.with_suffix(".key")):
            each.replace(folder / each.name)
        cluster.start("n1")
        cluster.wait_for(lambda s: [each.kind for each in s.problems] == ["certificate_ending"])

        (folder / "n1.crt").write_bytes(lasting["n1.crt"])
        (folder / "tokens.json").write_text("[")
        cluster.wait_for(lambda s: any("tokens.json" in each.cause for each in s.problems))
        (folder / "tokens.json").write_text("[]")
        # The node has measured its files at least once with the new certificate by then.
        found = cluster.wait_for(lambda s: all("tokens.json" not in e.cause for e in s.problems))
        assert ["certificate_ending", "reload_failed"] == [each.kind for each in found.problems]
        assert "n1.key: it does not match the first" in found.problems[1].cause

        (folder / "n1.key").write_bytes(lasting["n1.key"])
        cluster.wait_healthy()


def test_a_client_is_told_what_it_lacks_and_the_node_logs_it(tmp_path: Path) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, ("n1",))
        cluster.start_all()
        folder, address = cluster.directory / "client", f"{cluster.host('n1')}:7400"
        trust = {"tls_authority": folder / "authority.crt"}

        def status(token: str, settings: dict[str, Path]) -> liferaft.ClusterStatus:
            return liferaft.status(liferaft.Client(address, token=token, timeout=0.1, **settings))

        assert wait_until(lambda: "requires TLS" in status("", {}).problems[0].cause)
        assert wait_until(lambda: "a client certificate" in status("", trust).problems[0].cause)
        # A certificate without a role needs a token.
        plain = issue_certificate(cluster.directory / "authority", "plain", hosts=["h"], days=1)
        own = trust | {"tls_certificate": plain, "tls_key": plain.with_suffix(".key")}
        for token, message in (("", "the client has none"), ("x" * 20, "does not accept this")):
            with pytest.raises(liferaft.Unauthenticated, match=message):
                wait_until(lambda: bool(status(token, own).leader))  # noqa: B023
        with_newline = add_token(cluster.directory / "n1" / "tokens.json", "plain", []) + "\n"
        assert wait_until(lambda: status(with_newline, own).health == "healthy")

        for _ in range(100):
            with socket.create_connection((cluster.host("n1"), 7400)) as browser:
                browser.sendall(b"GET / HTTP/1.0\r\n\r\n")
                browser.makefile("rb").close()
        cluster.wait_for(lambda s: s.nodes and s.nodes["n1"].refused_connections > 100)

    for reason in ("does not use TLS", "has no certificate", "client has none", "not accept this"):
        assert reason in cluster.log("n1")
    assert 10 <= cluster.log("n1").count("speaks HTTP") < 20


def test_a_full_disk_is_named_and_the_node_is_not_ready_until_there_is_space(
    tmp_path: Path,
) -> None:
    if reason := missing_requirements([Requirement.LOOP]):
        pytest.skip(reason)
    enter_private_mounts()
    disk = LoopDisk(tmp_path / "disk")
    with ExitStack() as stack:
        stack.callback(disk.close)
        disk.make()
        cluster = Provisioned(tmp_path, stack)
        cluster.start("n1")
        cluster.start("n2")
        cluster.start("n3", f"--data={disk.mount_point}/data")
        cluster.wait_healthy()
        with Store(cluster.client()) as store:
            # The first backup follows the first command. On a full disk, it would fail and become
            # a second problem.
            store.put("first", "x")
            assert wait_until(lambda: "wrote the backup" in cluster.log("n3"))
            disk.fill()
            cluster.wait_for(lambda s: [each.kind for each in s.problems] == ["disk_low"])
            for number in range(20):
                store.put(str(number), "x" * 65536)
        full = cluster.wait_for(lambda s: [*map(str, s.problems)] == ["n3: its disk is full"])

        assert f"df -h {disk.mount_point}/data" == full.problems[0].command
        assert (503, "its disk is full\n") == cluster.get("n3", "/readyz")
        disk.free()
        cluster.wait_healthy()
        assert wait_until(lambda: cluster.get("n3", "/readyz")[0] == 200)
