# Each target creates .venv first if it needs it, so `make demo` works in a fresh clone.
PYTHON ?= python3
BIN    := .venv/bin

# Unset it, or each of the many test processes would compile all modules again.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: setup demo test verify fix lint types layers unit docs wheel-test lock clean
.PHONY: soak chaos hostile core-sim exhaustive seeds bench budgets

setup: .venv/.ready

.venv/.ready: pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "liferaft needs Python 3.11 or newer: make PYTHON=python3.12 setup" >&2; exit 1; }
	@$(PYTHON) -m venv .venv || { echo "the venv module is missing: apt install python3-venv" >&2; exit 1; }
	@$(BIN)/python -m pip install -q --no-cache-dir --upgrade 'pip>=25.1'
	@$(BIN)/python -m pip install -q --no-cache-dir -c constraints.txt -e '.[all]' --group dev --group bench --group fuzz
	@touch $@

demo: .venv/.ready
	@$(BIN)/liferaft demo

test: lint types layers unit

# Static checks that change no file. `make fix` corrects what ruff can correct.
verify: lint types layers

lint: .venv/.ready
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .

types: .venv/.ready
	@$(BIN)/mypy

layers: .venv/.ready
	@$(BIN)/lint-imports

unit: .venv/.ready
	@$(BIN)/python -m pytest -q -n 2 --dist worksteal

fix: .venv/.ready
	@$(BIN)/ruff check --fix .
	@$(BIN)/ruff format .

docs: .venv/.ready
	@$(BIN)/python -m tools.cli_reference

# The code blocks of the README and of docs/, with the wheel installed into an empty environment.
wheel-test: .venv/.ready
	@$(PYTHON) -m venv --clear .venv/wheel
	@.venv/wheel/bin/pip install -q -c constraints.txt '.[cli]'
	@LIFERAFT_DOCS_BIN=$(CURDIR)/.venv/wheel/bin $(BIN)/python -m pytest -q tests/docs/test_pages.py -k README
	@.venv/wheel/bin/pip install -q -c constraints.txt '.[all]' fastapi numpy pandas pydantic pytest
	@LIFERAFT_DOCS_BIN=$(CURDIR)/.venv/wheel/bin $(BIN)/python -m pytest -q tests/docs/test_pages.py

# Tools for maintainers. `.venv/bin/python -m tools.chaos --help` shows the options of a tool.

# All long-running tests, with new random seeds: make soak SECONDS=3600 [PART=schedules]
soak: SECONDS ?= 600
soak: .venv/.ready
	@$(BIN)/python -m tests.soak --seconds $(SECONDS) $(if $(PART),--part $(PART))

# Faults in a cluster of real processes.
chaos: SECONDS ?= 60
chaos: .venv/.ready
	@$(BIN)/python -m tools.chaos --seconds $(SECONDS)

# Malicious clients against a server. SECONDS is the time for each attack.
hostile: SECONDS ?= 10
hostile: .venv/.ready
	@$(BIN)/python -m tools.hostile --seconds $(SECONDS)

# Simulation of Raft cores without the rest of the node.
core-sim: SEEDS ?= 1000
core-sim: .venv/.ready
	@$(BIN)/python -m tools.core_sim --seeds $(SEEDS) --jobs 2

# Every order of events in a small Raft cluster.
exhaustive: MINUTES ?= 10
exhaustive: .venv/.ready
	@$(BIN)/python -m tools.exhaustive --minutes $(MINUTES)

# Write tests/sim/known_seeds.json again, when the tests with removed guards have become slow.
seeds: .venv/.ready
	@LIFERAFT_WRITE_SEEDS=1 $(BIN)/python -m pytest -q -n 2 tests/{sim,tools/core_sim}/test_deliberate_faults.py

# About 20 minutes. A shorter run: make bench ARGS='--rounds 3 --seconds 0.7'
bench: .venv/.ready
	@$(BIN)/python -m tools.bench compare $(ARGS)
	@$(BIN)/python -m tools.bench page docs/explanation

# Write tools/bench/budgets.json again, after an intended change of the work per write.
budgets: .venv/.ready
	@$(BIN)/python -m tools.bench counts --write

# Pin the installed versions. constraints.txt has no URLs, so it works with any package index.
lock: .venv/.ready
	@$(BIN)/python -m pip freeze --exclude-editable --exclude pip | sort > constraints.txt

clean:
	rm -rf .venv .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .fuzz

SHELL := /bin/bash
