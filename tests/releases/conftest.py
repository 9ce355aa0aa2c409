import pytest

from tests.releases.installations import install_first_release


@pytest.fixture(scope="session")
def first(tmp_path_factory):
    """The installation of 0.1.0."""
    return install_first_release(tmp_path_factory.mktemp("first-release"))
