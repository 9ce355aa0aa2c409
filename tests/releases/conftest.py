from functools import cache

import pytest

from tests.releases.installations import COMMITS, install_release


@pytest.fixture(scope="session")
def installed(tmp_path_factory):
    """A function that returns the installation of a release."""
    return cache(lambda version: install_release(version, tmp_path_factory.mktemp("release")))


@pytest.fixture
def first(installed):
    """The installation of 0.1.0."""
    return installed("0.1.0")


@pytest.fixture(params=COMMITS)
def old(installed, request):
    """The installation of each release."""
    return installed(request.param)
