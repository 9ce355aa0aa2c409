"""Makes a dead letter of a job and one of a message, shows them, or retries them."""

import sys
from contextlib import closing, suppress

import liferaft
from liferaft import recipes

STEP, ADDRESS = sys.argv[1:]


class Undeliverable(Exception):
    pass


class Parcel:
    def __init__(self) -> None:
        self.streets: list[str] = []

    @liferaft.raises(Undeliverable)
    def deliver(self, street: str) -> None:
        if STEP != "retry":
            raise Undeliverable(street)
        self.streets.append(street)

    def delivered(self) -> list[str]:
        """As a command, this runs after the messages that were sent before it."""
        return self.streets


def make():
    jobs.put("Grüße", attempts=1)
    with suppress(Undeliverable), jobs.take() as task:
        raise Undeliverable(task.value)
    with liferaft.Worker([Parcel], cluster=ADDRESS):
        liferaft.send(parcels["a"].deliver, "Hauptstraße")
        assert [] == parcels["a"].delivered()
    show()


def show():
    (job,), (message,) = jobs.dead_letters(), parcels.dead_letters()
    print(job, message)


def retry():
    assert (1, 1) == (jobs.retry_dead(), parcels.retry_dead())
    with jobs.take() as task:
        assert "Grüße" == task.value
    with liferaft.Worker([Parcel], cluster=ADDRESS):
        assert ["Hauptstraße"] == parcels["a"].delivered()
    assert ([], []) == (list(jobs.dead_letters()), list(parcels.dead_letters()))


with (
    liferaft.deadline(60),
    closing(recipes.Jobs("greetings", str, cluster=ADDRESS)) as jobs,
    closing(liferaft.Actors(Parcel, cluster=ADDRESS)) as parcels,
):
    {"make": make, "show": show, "retry": retry}[STEP]()
