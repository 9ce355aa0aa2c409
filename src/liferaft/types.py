"""The types in the results and parameters of `liferaft` that a program seldom names.

Import them for annotations and `match` statements. They are the parts of the status of a cluster
and of its actors, the results of `Admin`, and the interface of a `network`.
"""

from typing import TYPE_CHECKING

from liferaft.actors.history_end import HistoryEnd as HistoryEnd
from liferaft.actors.status import ActorClassStatus as ActorClassStatus
from liferaft.actors.status import ActorCode as ActorCode
from liferaft.actors.status import ActorSize as ActorSize
from liferaft.actors.status import ActorsStatus as ActorsStatus
from liferaft.actors.status import Deleted as Deleted
from liferaft.actors.status import FailedCall as FailedCall
from liferaft.actors.status import FailingMail as FailingMail
from liferaft.actors.status import LargeActor as LargeActor
from liferaft.actors.status import RunningMethod as RunningMethod
from liferaft.actors.status import WorkerStatus as WorkerStatus
from liferaft.cluster.admin.interface import TakenSnapshot as TakenSnapshot
from liferaft.cluster.status.problems import ProblemKind as ProblemKind
from liferaft.cluster.status.report import BackupFigures as BackupFigures
from liferaft.cluster.status.report import ConnectionStatus as ConnectionStatus
from liferaft.cluster.status.report import Histogram as Histogram
from liferaft.cluster.status.report import Member as Member
from liferaft.cluster.status.report import Membership as Membership
from liferaft.cluster.status.report import MethodFigures as MethodFigures
from liferaft.cluster.status.report import VersionStatus as VersionStatus
from liferaft.replicated.state_tree import StateItem as StateItem
from liferaft.replicated.state_tree import StatePage as StatePage
from liferaft.transport.address import Address as Address
from liferaft.transport.base import Listener as Listener
from liferaft.transport.base import Network as Network
from liferaft.transport.base import Receiver as Receiver
from liferaft.transport.base import Transport as Transport
from liferaft.transport.frames import Gathered as Gathered
from liferaft.transport.leaky import LeakCounts as LeakCounts
from liferaft.transport.leaky import LeakyStatistics as LeakyStatistics
from liferaft.transport.tls import Certificate as Certificate

if not TYPE_CHECKING:  # Type checkers cannot evaluate this. For them, `X as X` exports a name.
    __all__ = [name for name, value in vars().items() if isinstance(value, type)]
