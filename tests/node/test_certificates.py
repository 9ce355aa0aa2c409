"""The start and the end of a certificate. tests/cli/commands/test_certs.py has the commands."""

import datetime as dt
import time
from pathlib import Path

import pytest
from cryptography import x509

from liferaft.errors import ConfigurationError
from liferaft.node import certificates


def test_a_new_certificate_is_valid_for_a_clock_that_is_a_day_behind(tmp_path: Path) -> None:
    authority = certificates.make_authority(tmp_path, name="test")
    own = certificates.issue_certificate(tmp_path, "n1", hosts=["h1"], days=100)
    yesterday = dt.datetime.now(dt.UTC) - dt.timedelta(hours=26)

    for path in (authority, own):
        assert x509.load_pem_x509_certificate(path.read_bytes()).not_valid_before_utc < yesterday


def test_a_new_authority_does_not_hide_the_end_of_the_one_that_issued_a_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "AUTHORITY_DAYS", 2)
        authority = certificates.make_authority(tmp_path, name="test")
    own = certificates.issue_certificate(tmp_path, "n1", hosts=["h1"], days=100)

    def days_left() -> int:
        expiry = certificates.expiry_wall(own.read_bytes(), authority.read_bytes())
        return round((expiry - time.time()) / 86_400)

    certificates.add_authority(tmp_path)
    assert 2 == days_left()
    certificates.renew_certificate(tmp_path, "n1", days=100, hosts=[])
    assert 100 == days_left()


def test_an_authority_has_no_name_by_which_it_could_be_revoked(tmp_path):
    authority = certificates.make_authority(tmp_path, name="test")

    with pytest.raises(ConfigurationError, match=r"nothing was revoked.*of an authority"):
        certificates.unique_name(authority)
