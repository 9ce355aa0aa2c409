"""`LocalActors` in a `TestCase` of Django, which runs in its own process."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
"""

TESTS = """
import threading
from unittest import mock

from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase

import liferaft
from liferaft.recipes import Jobs, Store
from liferaft.testing import LocalActors, django

django.DATABASE_LOCK_WAIT = 600  # No thread may need this limit.

class Club:
    def found(self) -> None:
        for number in range(5):
            with transaction.atomic():
                Group.objects.create(name=f"{liferaft.key()} {number}")
                transaction.set_rollback(number > 0)

    def spread(self) -> None:
        for number in range(20):
            liferaft.send(clubs[f"branch {number}"].found)

    @liferaft.query
    def count(self) -> int:
        return Group.objects.count()

    def ask(self) -> int:
        return clubs["other"].count()

    async def acount(self) -> int:
        return await Group.objects.acount()

    @liferaft.query
    def create(self, name: str) -> None:
        Group.objects.create(name=name)

    def create_twice(self) -> None:
        clubs["other"].create("second")
        self.create("second")

    def roll_back(self) -> None:
        with transaction.atomic():
            sender.start()
            for _ in range(50):  # Each query is a chance for the message to run.
                clubs["c"].count()
            transaction.set_rollback(True)

clubs, jobs = liferaft.Actors(Club), Jobs("clubs")
sender = threading.Thread(target=liferaft.send, args=[clubs["b"].found])

class Failures(TestCase):
    def setUp(self):
        self.world = self.enterContext(LocalActors(Club, allow_failures=True))

    def test_a_database_error_fails_only_its_message(self):
        liferaft.send(clubs["a"].create_twice)
        self.world.advance(0)
        assert 1 == len(self.world.failures)
        assert 1 == Group.objects.count()

    def test_a_database_error_fails_only_its_job(self):
        jobs.put("twice")
        jobs.put("twice")
        self.world.work(jobs, lambda task: Group.objects.create(name=task.value))
        assert 1 == len(self.world.failures)
        assert 1 == Group.objects.count()

    def test_a_rollback_keeps_the_row_of_a_message(self):
        clubs["a"].roll_back()
        sender.join()
        self.world.advance(0)
        assert 1 == Group.objects.count()

class Tests(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(LocalActors(Club))
        super().setUpClass()

    @classmethod
    def setUpTestData(cls):
        Store().put("key", "value")

    def setUp(self):
        self.world = self.enterContext(LocalActors(Club))
        Group.objects.create(name="first")

    def test_a_method_and_the_one_that_it_calls_see_the_rows(self):
        assert 1 == clubs["a"].ask()

    async def test_an_async_method_sees_the_rows(self):
        assert 1 == await clubs["a"].acount()

    async def test_a_handler_on_another_thread_sees_the_rows(self):
        self.world.work(jobs, lambda task: Group.objects.get(name=task.value))
        jobs.put("first")
        await self.world.aadvance(0)

    def test_the_transactions_of_methods_do_not_interleave(self):
        clubs["a"].spread()
        self.world.advance(0)
        assert 21 == Group.objects.count()

    def test_a_message_has_run_before_the_test_continues(self):
        liferaft.send(clubs["a"].spread)
        assert 21 == Group.objects.count()

class WithoutTransaction(TransactionTestCase):
    def test_a_method_does_not_close_the_connection(self):
        with mock.patch.object(connection, "close_if_unusable_or_obsolete") as close:
            with LocalActors(Club):
                clubs["a"].count()
        close.assert_not_called()
"""


def test_methods_and_handlers_use_the_connection_of_the_test(tmp_path: Path) -> None:
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "test_clubs.py").write_text(TESTS)
    command = [sys.executable, "-m", "django", "test", "--settings", "settings"]

    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
    )

    assert 0 == ended.returncode, ended.stderr
    assert "Ran 9 tests" in ended.stderr
