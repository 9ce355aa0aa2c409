"""The files of TLS: what an error says about a bad one, and what a reload changes."""

import datetime as dt
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from liferaft.errors import ConfigurationError
from liferaft.node.tls_log import watch_handshakes
from liferaft.rpc.transport.tls import Credentials, Tls, own_roles
from tests.support.certificates import Files

PEM = serialization.Encoding.PEM
PKCS8 = serialization.PrivateFormat.PKCS8
PLAIN = serialization.NoEncryption()


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path)


def with_passphrase(path: Path) -> bytes:
    key = serialization.load_pem_private_key(path.read_bytes(), None)
    return key.private_bytes(PEM, PKCS8, serialization.BestAvailableEncryption(b"teapot"))


def cut_off(path: Path) -> bytes:
    return path.read_bytes()[:100]


def copy_of(name: str) -> Callable[[Path], bytes]:
    return lambda path: path.with_name(name).read_bytes()


def key_of_another_type(_: Path) -> bytes:
    return ed25519.Ed25519PrivateKey.generate().private_bytes(PEM, PKCS8, PLAIN)


def install_rsa(directory: Path, key_size: int) -> None:
    key = rsa.generate_private_key(65537, key_size)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "rsa")])
    now = dt.datetime.now(dt.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + dt.timedelta(1))
    (directory / "host.key").write_bytes(key.private_bytes(PEM, PKCS8, PLAIN))
    (directory / "host.crt").write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(PEM))


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> bytes | None:
    """Return the certificate that the server has shown; raises `ssl.SSLError`."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    near = client.wrap_bio(to_client, to_server, server_hostname="localhost")
    far = server.wrap_bio(to_server, to_client, server_side=True)
    for end in (near, far):
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    near.do_handshake()
    far.do_handshake()
    return near.getpeercert(binary_form=True)


@pytest.mark.parametrize("is_server", [True, False])
@pytest.mark.parametrize(
    ("kind", "change", "cause"),
    [
        ("key", with_passphrase, "it has a passphrase"),
        ("key", copy_of("caller.key"), "it does not match the first certificate in"),
        ("key", key_of_another_type, "it does not match the first certificate in"),
        ("key", copy_of("host.crt"), "it has no private key, but a block CERTIFICATE"),
        ("key", cut_off, "its PEM text is damaged"),
        ("key", lambda _: b"", "it is empty"),
        ("key", None, "No such file"),
        ("certificate", copy_of("host.key"), "it has no certificate, but a block PRIVATE KEY"),
        ("certificate", lambda path: ssl.PEM_cert_to_DER_cert(path.read_text()), "it is not in"),
        ("certificate", cut_off, "its PEM text is damaged"),
        ("authority", lambda path: path.read_text().encode("utf-16"), "it is not in PEM format"),
        ("authority", cut_off, "its PEM text is damaged"),
        ("authority", None, "No such file"),
    ],
)
def test_an_error_names_the_bad_file_and_the_cause(
    files: Files, kind: str, change: Callable[[Path], bytes] | None, cause: str, is_server: bool
) -> None:
    path = Path(getattr(files.both(), kind))
    if change is None:
        path.unlink()
    else:
        path.write_bytes(change(path))

    with pytest.raises(ConfigurationError) as refusal:
        Credentials(files.both(), is_server=is_server)

    assert str(refusal.value).startswith(f"cannot use the TLS {kind} {path}: {cause}")


def test_a_weak_certificate_is_named(files: Files) -> None:
    install_rsa(files.directory, 1024)

    with pytest.raises(ConfigurationError, match=r"host\.crt: OpenSSL finds it too weak"):
        Credentials(files.host(), is_server=True)


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (with_passphrase, "has a passphrase"),
        (cut_off, "holds no private key"),
        (copy_of("host.key"), "does not match"),
    ],
)
def test_no_certificate_is_issued_with_a_bad_key_of_the_authority(
    files: Files, change: Callable[[Path], bytes], cause: str
) -> None:
    path = files.directory / "authority.key"
    path.write_bytes(change(path))

    with pytest.raises(ConfigurationError, match=rf"authority\.key.* {cause}"):
        files.issue("new")


def test_a_renewed_key_with_a_passphrase_is_not_loaded(files: Files) -> None:
    server = Credentials(files.host(), is_server=True)
    context = server.context
    path = files.directory / "host.key"
    path.write_bytes(with_passphrase(path))

    assert "passphrase" in server.refresh()
    assert context is server.context


@pytest.mark.slow
def test_a_renewed_certificate_may_have_another_key_type(files: Files) -> None:
    server = Credentials(files.host(), is_server=True)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_mode = ssl.CERT_NONE

    install_rsa(files.directory, 2048)

    renewed = ssl.PEM_cert_to_DER_cert((files.directory / "host.crt").read_text())
    assert renewed == shake_hands(client, server.context)


@pytest.mark.parametrize("side", ["server", "client"])
def test_a_removed_authority_is_no_longer_trusted(files: Files, side: str) -> None:
    server = Credentials(files.both(), is_server=True)
    client = Credentials(files.caller("caller"), is_server=False)
    contexts = {"server": server.context, "client": client.context}
    shake_hands(**contexts)

    Path(Files(files.directory / "new").authority).replace(files.authority)
    contexts[side] = (server if side == "server" else client).context

    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(**contexts)


def test_failed_handshakes_are_still_reported_after_a_reload(files: Files) -> None:
    reasons: list[str] = []
    server = Credentials(files.both(), is_server=True)
    watch_handshakes(server.context, lambda _, reason: reasons.append(reason))
    files.issue("host", force=True)

    with pytest.raises(ssl.SSLError):
        shake_hands(Credentials(files.caller(), is_server=False).context, server.context)

    assert ["the client has no certificate"] == reasons


def test_a_path_may_begin_with_a_tilde(files: Files, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(files.directory))
    tls = Tls("~/host.crt", "~/host.key", "~/authority.crt")

    assert Path(files.authority).read_bytes() == Credentials(tls, is_server=True).in_use[1]
    assert frozenset() == own_roles(tls)
