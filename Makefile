# Each target installs what it needs into .venv, so it works in a fresh clone.
PYTHON ?= python3
VENV   := .venv
BIN    := $(VENV)/bin
PIP    := $(BIN)/python -m pip install -q --no-compile -c constraints.txt
PYTEST := $(BIN)/python -m pytest -q --dist worksteal
JS     := $(shell find addons examples src tests tools -name vendor -prune -o \( -name '*.js' -o -name '*.mjs' \) -print)
GROUPS := test slow style bench docs fuzz

# Unset it, or each of the many test processes would compile all modules again.
export PYTHONDONTWRITEBYTECODE :=
export DENO_NO_UPDATE_CHECK := 1
# .ci/run installs these programs of the slow tests.
export PATH := $(PATH):$(CURDIR)/.venv/kubernetes/bin:$(CURDIR)/.venv/actionlint/bin

.NOTPARALLEL:
.PHONY: help demo playground test test-macos test-slow test-all test-windows lint lint-quick fix docs bench soak release-check setup clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "make %-14s %s\n", $$1, $$2}' Makefile

demo: $(VENV)/.cli $(if $(DASHBOARD),$(VENV)/.http) ## Run three nodes and four clients, kill the leader, and check the result
	@$(BIN)/liferaft demo $(if $(DASHBOARD),--dashboard)
	@printf '%s\n' '' 'To try next, after `. $(BIN)/activate`:' \
	  '  make demo DASHBOARD=1                          watch the same run in the browser' \
	  '  liferaft demo --keep                           keep the cluster, and call it yourself' \
	  '  python -m tools.sim --seed 1 --trace run.html  simulate faults; open run.html in a browser' \
	  'A shared to-do list shows the RPC library: examples/todo/README.md' \
	  'The tutorial takes five minutes: docs/tutorial/remote-object.md'

playground: $(VENV)/.http ## Watch and break Raft in the browser: make playground [ARGS=module:Class]
	@PYTHONPATH="addons/playground/src$${PYTHONPATH:+:$$PYTHONPATH}" $(BIN)/python -m liferaft_playground $(ARGS)

# mypy gets the CPU while tests wait, and its errors follow their report. The trap ends it,
# because a background job ignores Ctrl-C.
test: lint-quick ## Quick static checks, the fast tests, and a sample of the slow ones
	@nice $(BIN)/mypy src >$(VENV)/mypy.log 2>&1 & \
	  trap 'kill $$! 2>/dev/null; exit 130' INT; \
	  $(PYTEST) -n 2 -m 'not slow or sample' $(ARGS); tests=$$?; \
	  wait $$! || { echo 'mypy failed:'; cat $(VENV)/mypy.log; exit 1; }; \
	  exit $$tests

# As on macOS, TMPDIR has 48 characters, and is a link to a path with 56.
test-macos: $(VENV)/.test ## The types and the tests of `make test`, in an imitation of macOS
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin src
	@scratch=$$(mktemp -d /tmp/liferaft-imitation-of-macos-XXXXXXXXXXXXX) && trap 'rm -rf $$scratch' EXIT && \
	  mkdir -p $$scratch/private/T && ln -s private/T $$scratch/T && ulimit -S -n 256 && \
	  TMPDIR=$$scratch/T/ PYTHONPATH='$(CURDIR)/tests/macos' $(PYTEST) -n 2 -m 'not slow or sample' $(ARGS)

# Many slow tests wait for real processes, so two cores need three workers to stay busy.
test-slow: setup ## The other tests of the first tier; .ci/run installs the programs that they need
	@$(PYTEST) -n 3 -m 'slow and not sample and not second_tier' $(ARGS)

test-all: setup $(VENV)/.oldest-pydantic ## Both tiers, also the tests of tests, tools, add-ons and the site: make test-all [ARGS=folder]
	@$(PYTEST) -n 3 $(ARGS)

test-windows: $(VENV)/.test ## The README, the demo and Ctrl-C with Windows' Python under Wine; needs Linux
	@tests/windows/install $(VENV)/wine
	@WINE_RUN=$(abspath $(VENV))/wine/run $(BIN)/python -m pytest -v tests/windows/under_wine.py $(ARGS)

lint-quick: $(VENV)/.test
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/lint-imports --no-logo

lint: lint-quick setup ## All static checks: also JavaScript, and the types of add-ons, tools and examples
	@$(BIN)/deno lint --quiet --rules-exclude=require-await,no-window $(JS)
	@$(BIN)/deno fmt --quiet --line-width 100 --check $(JS)
	@$(BIN)/lint-imports --no-logo --config addons/etcd/pyproject.toml
	@$(BIN)/mypy

fix: $(VENV)/.style ## Format the code, and correct what ruff can correct
	@$(BIN)/ruff check --fix .
	@$(BIN)/ruff format .
	@$(BIN)/deno fmt --quiet --line-width 100 $(JS)

docs: $(VENV)/.docs ## Build the documentation site in build/site
	@$(BIN)/python -m tools.docs.site

bench: $(VENV)/.bench $(VENV)/.etcd ## Compare the speed with etcd and other libraries, and write the page of benchmarks
	@$(BIN)/python -m tools.bench compare $(ARGS)
	@$(BIN)/python -m tools.bench page --update

soak: SECONDS ?= 600
soak: $(VENV)/.test $(VENV)/.fuzz $(VENV)/.bench ## Run the long tests with new random seeds: make soak SECONDS=3600 [PART=schedules]
	@$(BIN)/python -m tests.soak --seconds $(SECONDS) $(if $(PART),--part $(PART)) $(ARGS)

release-check: $(VENV)/.release ## Build dist/; try each extra and liferaft-etcd, and run `make test` with each Python
	@$(BIN)/python -m tools.release $(ARGS)

setup: $(GROUPS:%=$(VENV)/.%) $(VENV)/.etcd ## Install liferaft with all extras, liferaft-etcd and the development tools

clean: ## Delete .venv and the caches
	rm -rf $(VENV) .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .fuzz dist

# An existing pip installs pip in half the time that venv needs. If it cannot, venv does.
$(BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "liferaft needs Python 3.11 or newer: add PYTHON=python3.12 to this command" >&2; exit 1; }
	@{ $(PYTHON) -m venv --without-pip $(VENV) && $(PYTHON) -m pip --python $(BIN)/python install --no-compile --retries 0 pip && test -x $@; } >/dev/null 2>&1 || \
	  $(PYTHON) -m venv $(VENV) || { echo "the venv module is missing: apt install python3-venv" >&2; exit 1; }

$(VENV)/.cli: pyproject.toml constraints.txt | $(BIN)/pip
	@echo 'Installing liferaft into $(VENV)'
	@$(PIP) -e '.[cli]'
	@touch $@

$(VENV)/.http: $(VENV)/.cli
	@$(PIP) -e '.[http]'
	@touch $@

$(VENV)/.all: pyproject.toml constraints.txt | $(BIN)/pip
	@echo 'Installing liferaft with all extras into $(VENV)'
	@$(PIP) 'pip>=25.1'
	@$(PIP) -e '.[all]'
	@touch $@ $(VENV)/.cli $(VENV)/.http

$(VENV)/.etcd: addons/etcd/pyproject.toml $(VENV)/.all
	@echo 'Installing liferaft-etcd into $(VENV)'
	@$(PIP) -e addons/etcd
	@touch $@

# It has no wheels for later versions of Python.
$(VENV)/.oldest-pydantic: | $(VENV)/.all
	@$(BIN)/python -m pip install -q --no-compile --no-warn-conflicts --upgrade --target $(VENV)/oldest-pydantic 'pydantic==2.11.0; python_version < "3.14"'
	@touch $@

# One file for each dependency group of pyproject.toml.
$(GROUPS:%=$(VENV)/.%) $(VENV)/.release: $(VENV)/.%: $(VENV)/.all
	@echo 'Installing the tools of the group "$*"'
	@$(PIP) --group $*
	@touch $@
