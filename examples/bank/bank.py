"""A replicated bank, with a workload and an invariant for `liferaft sim`.

`Bank` is a plain class. `workload` is one step of a client, and `no_money_lost` is the invariant
that must always hold on every node.
"""

import argparse
import random as random_module
import subprocess
import sys
from typing import Any

import liferaft

ACCOUNTS = ("alice", "bob", "carol")


class InsufficientFunds(Exception):
    """The account has less than the requested amount."""

    account: str
    balance: int

    def __init__(self, account: str, balance: int) -> None:
        super().__init__(f"{account} has {balance}")
        self.account = account
        self.balance = balance


class Bank:
    """Accounts whose balances are never negative."""

    def __init__(self) -> None:
        self.accounts: dict[str, int] = {}
        self.deposited = 0

    def deposit(self, account: str, amount: int) -> int:
        """Add an amount to a new or existing account, and return its balance."""
        self.accounts[account] = self.accounts.get(account, 0) + amount
        self.deposited += amount
        return self.accounts[account]

    @liferaft.raises(InsufficientFunds)
    def transfer(self, source: str, target: str, amount: int) -> None:
        """Move an amount from one account to another, or raise and move nothing."""
        balance = self.accounts.get(source, 0)
        if balance < amount:
            raise InsufficientFunds(source, balance)
        self.accounts[source] = balance - amount
        self.accounts[target] = self.accounts.get(target, 0) + amount

    @liferaft.query
    def balances(self) -> dict[str, int]:
        """Return the balance of every account."""
        return dict(self.accounts)


async def workload(bank: Any, random: random_module.Random) -> None:
    """Make one random call. All random values come from `random`, so a seed repeats the run."""
    choice = random.random()
    if choice < 0.3:
        await bank.deposit(random.choice(ACCOUNTS), random.randint(1, 100))
    elif choice < 0.8:
        source, target = random.sample(ACCOUNTS, 2)
        await bank.transfer(source, target, random.randint(1, 100))
    else:
        balances = await bank.balances()
        assert all(balance >= 0 for balance in balances.values()), balances


def no_money_lost(bank: Bank) -> None:
    """Check on one node that the balances add up to the sum of all deposits."""
    assert sum(bank.accounts.values()) == bank.deposited, bank.accounts


def main() -> None:
    """Run `liferaft sim` with this bank."""
    parser = argparse.ArgumentParser(description="Simulate the bank on clusters with faults.")
    parser.epilog = "Run it in the top directory, with options of `liferaft sim`: --seeds 100."
    _, options = parser.parse_known_args()
    here = "examples.bank.bank"
    bank = f"{here}:Bank --workload {here}:workload --invariant {here}:no_money_lost".split()
    sys.exit(subprocess.call([sys.executable, "-m", "liferaft", "sim", *bank, *options]))  # noqa: S603


if __name__ == "__main__":
    main()
