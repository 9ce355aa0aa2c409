# Each target installs what it needs into .venv, so it works in a fresh clone.
PYTHON ?= python3
BIN    := .venv/bin
PIP    := $(BIN)/python -m pip install -q --no-compile -c constraints.txt
PYTEST := $(BIN)/python -m pytest -q -n 2 --dist worksteal
JS     := $(shell find clients src tests tools -name vendor -prune -o \( -name '*.js' -o -name '*.mjs' \) -print)

# Unset it, or each of the many test processes would compile all modules again.
export PYTHONDONTWRITEBYTECODE :=
export DENO_NO_UPDATE_CHECK := 1

.PHONY: help demo test test-slow lint fix docs bench soak release-check setup clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "make %-14s %s\n", $$1, $$2}' Makefile

demo: .venv/.cli $(if $(DASHBOARD),.venv/.http) ## Run three nodes and four clients, kill the leader, and check the result
	@$(BIN)/liferaft demo $(if $(DASHBOARD),--dashboard)
	@printf '%s\n' '' 'To try next, after `. .venv/bin/activate`:' \
	  '  make demo DASHBOARD=1                   watch the same run in the browser' \
	  '  liferaft demo --keep                    keep the cluster, and call it yourself' \
	  '  liferaft sim --seed 1 --trace run.html  simulate faults; open run.html in a browser' \
	  '  python examples/todo_rpc/server.py      share a to-do list (examples/todo_rpc/README.md)' \
	  'The tutorial takes five minutes: docs/tutorial/remote-object.md'

test: lint ## Static checks, the fast tests, and a sample of the slow ones
	@$(PYTEST) -m 'not slow or sample' $(ARGS)

test-slow: setup ## All other tests; .ci/run lists the programs that they need
	@$(PYTEST) -m 'slow and not sample' $(ARGS)

lint: setup ## Check style, format, imports and types of Python and JavaScript
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/deno lint --quiet --rules-exclude=require-await,no-window $(JS)
	@$(BIN)/deno fmt --quiet --line-width 100 --check $(JS)
	@$(BIN)/lint-imports --no-logo
	@$(BIN)/mypy

fix: setup ## Format the code, and correct what ruff can correct
	@$(BIN)/ruff check --fix .
	@$(BIN)/ruff format .
	@$(BIN)/deno fmt --quiet --line-width 100 $(JS)

docs: setup ## Write docs/reference/cli.md, and build the documentation site in build/site
	@$(BIN)/python -m tools.cli_reference
	@$(BIN)/python -m tools.site

bench: setup ## Compare the speed with etcd and other libraries, and write the benchmark pages
	@$(BIN)/python -m tools.bench compare $(ARGS)
	@$(BIN)/python -m tools.bench page docs

soak: SECONDS ?= 600
soak: setup ## Run the long tests with new random seeds: make soak SECONDS=3600 [PART=schedules]
	@$(BIN)/python -m tests.soak --seconds $(SECONDS) $(if $(PART),--part $(PART))

release-check: .venv/.release ## Build dist/, and try the wheel with each extra, each Python, and the lowest dependencies
	@$(BIN)/python -m tools.release $(ARGS)

setup: .venv/.dev ## Install liferaft with all extras and development tools

clean: ## Delete .venv and the caches
	rm -rf .venv .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .fuzz dist

$(BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "liferaft needs Python 3.11 or newer: add PYTHON=python3.12 to this command" >&2; exit 1; }
	@$(PYTHON) -m venv .venv || { echo "the venv module is missing: apt install python3-venv" >&2; exit 1; }

.venv/.cli: pyproject.toml constraints.txt | $(BIN)/pip
	@echo 'Installing liferaft into .venv'
	@$(PIP) -e '.[cli]'
	@touch $@

.venv/.http: .venv/.cli
	@$(PIP) -e '.[http]'
	@touch $@

.venv/.release: .venv/.cli
	@$(PIP) --upgrade 'pip>=25.1'
	@$(PIP) --group release
	@touch $@

.venv/.dev: pyproject.toml constraints.txt | $(BIN)/pip
	@echo 'Installing liferaft and the development tools into .venv'
	@$(PIP) --upgrade 'pip>=25.1'
	@$(PIP) -e '.[all]' --group dev --group bench --group docs --group fuzz
	@touch $@ .venv/.cli .venv/.http
