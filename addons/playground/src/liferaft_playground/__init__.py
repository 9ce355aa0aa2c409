"""Raft in the browser: real nodes on a simulated network, which a reader watches and breaks.

`Playground` controls a `SimulatedCluster` with three clients. It does no I/O, so the same class
runs behind `make playground` and in a worker of the browser (`tools/docs/playground_site`). A `Run`
describes everything that happened: a seed, and the actions with their virtual times. A link holds a
run, and going back in time replays it.

The page sends one JSON request for each frame, and gets a `Picture`. Each module imports only
modules further down in this list:

- `app`: serves the page and its requests over HTTP. `static` has the page.
- `requests`: the JSON interface.
- `control`: `Playground`; advances and rewinds a run, or follows a lesson.
- `lessons`: the nine lessons.
- `picture`: the state of a simulation as the page shows it.
- `simulation`: one execution of a run; performs the actions.
- `clients`: the clients' calls, and the count of lost and repeated writes.
- `story`: one sentence for each event.
- `traffic`: the messages in flight. `logs`: the logs of the nodes.
- `actions`: the actions, `Run`, and its link.

The page also loads the components of the dashboard and the timeline of the simulator's report.
"""

from liferaft_playground.actions import Run
from liferaft_playground.control import Playground

__all__ = ["Playground", "Run"]
