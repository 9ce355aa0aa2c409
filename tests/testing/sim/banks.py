"""Banks with different bugs, and faulty workloads and invariants."""

import random as random_module
from typing import Any

import liferaft
from examples.bank.bank import Bank, InsufficientFunds


class LossyBank(Bank):
    """Withdraws before it checks the balance, so a refused transfer loses money."""

    @liferaft.raises(InsufficientFunds)
    def transfer(self, source: str, target: str, amount: int) -> None:
        balance = self.accounts.get(source, 0)
        self.accounts[source] = max(0, balance - amount)
        if balance < amount:
            raise InsufficientFunds(source, balance)
        self.accounts[target] = self.accounts.get(target, 0) + amount


class NondeterministicBank(Bank):
    """Pays interest that differs between the replicas."""

    def deposit(self, account: str, amount: int) -> int:
        return super().deposit(account, amount + id(self) % 1009)


async def greedy_workload(bank: Any, random: random_module.Random) -> None:
    """Expect a balance that the account does not have."""
    await bank.deposit("alice", random.randint(1, 9))
    balances = await bank.balances()
    assert balances["alice"] > 1_000_000, balances


async def typing_error(bank: Any, random: random_module.Random) -> None:
    """Raise an error of the workload itself."""
    await bank.deposit("alice", 1)
    raise KeyError(random.choice("ab"))


def always_false(bank: Bank) -> bool:
    """Return False as soon as an account exists."""
    return not bank.accounts


def only_two_accounts(bank: Bank) -> None:
    """Fail if the bank has more than two accounts."""
    assert len(bank.accounts) <= 2, sorted(bank.accounts)


async def hasty_workload(bank: Any, random: random_module.Random) -> None:
    """Raise `DeadlineExceeded` after a successful call."""
    await bank.deposit("alice", random.randint(1, 9))
    raise liferaft.DeadlineExceeded("no time")
