# `make help` lists the targets.
VENV := .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
EXTRAS ?= dev
COMMA := ,
EXTRA_NAMES := $(subst $(COMMA), ,$(EXTRAS))
# One file for each installed extra, so that an existing environment gets those that it lacks.
DEVELOPED := $(EXTRA_NAMES:%=$(VENV)/.extra-%)
SWEEP_SECONDS ?= 0
FUZZ_SECONDS ?= 300
CPUS := $(shell getconf _NPROCESSORS_ONLN)
# More than two workers for each CPU, since tests often wait for processes and sockets.
PARALLEL := -n $(shell expr 2 \* $(CPUS) + 1) --dist worksteal
# Lints the page's JavaScript. npx fetches it once, into its own cache.
BIOME := npx --yes --prefer-offline @biomejs/biome@2.6.13
HERE := not docker and not tflite_runtime
# PASSED is a file in which .ci/run lists the tests that have passed, so that its next step leaves them out.
NOT_AGAIN = $(if $(PASSED),--passed=$(PASSED))
LONG_TESTS := $(BIN)/pytest $(PARALLEL) -m "long and not demo and $(HERE)"
LONG_FOLDERS := agent broker cli features project release
# The parts of `make test-long`; tests/README.md describes them.
LONG_PARTS := $(LONG_FOLDERS) other properties demos compose oldest-python oldest-opencv tflite-runtime arm64 \
  sklearn pytorch tritonclient workflow
PARTS ?= $(LONG_PARTS)
BENCHMARKS := swarm team rovers pilot heal loop radio backbone mosquitto clients broker chain amqtt durability memory cameras \
  warehouse board shift infer models results together learn walkers lenses attacks detectors export
# The README quotes these, so they run three times.
HEADLINES := rovers team memory models
# These replay recordings that are not part of the project, each from the folder of its name in DATA.
REPLAYS := tracker floor

# Otherwise each process that a test starts compiles the source again, in half a second.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help install develop demo bench fuzz test test-quick test-slow test-all test-long coverage arm64 sweep sweep-meshes sweep-devices sweep-lives check reference lock wheel release clean

help:
	@echo "make demo      run five rovers on this machine, with a dashboard; Ctrl-C stops them"
	@echo "make bench     run every benchmark and update the manual's figures; five need root, and four need recordings in DATA"
	@echo "make fuzz      send 100,000 malformed MQTT packets, then fuzz the mesh with coverage guidance for FUZZ_SECONDS (300)"
	@echo "make test      run the linters, the type checker and the quick tests"
	@echo "make test-quick run only the quick tests; TESTS selects folders"
	@echo "make test-slow run the slow tests"
	@echo "make test-all  run all of the tests above"
	@echo "make test-long run the remaining tests, for hours; PARTS selects from: $(LONG_PARTS)"
	@echo "make coverage  write the line coverage of the quick tests to .coverage-report; no minimum is enforced"
	@echo "make arm64     run a device on an emulated arm64 Debian; takes 90 seconds"
	@echo "make sweep     simulate faults in meshes, devices, whole fleets and robots, with one seed after another, until Ctrl-C or SWEEP_SECONDS"
	@echo "make check     run only the linters and the type checker"
	@echo "make reference regenerate docs/reference after changing keys, limits, metrics, options or the Python API"
	@echo "make lock      regenerate constraints.txt after changing dependencies; OPTIONS=--upgrade upgrades all packages"
	@echo "make wheel     build a wheel in dist, which suits every machine"
	@echo "make release   set the version, date the changelog, build the wheel, commit and tag; see CONTRIBUTING.md"
	@echo "make install   install flockmq in $(VENV); make demo does this for you"
	@echo "make develop   also install the test tools; the other targets do this for you. EXTRAS=dev,camera adds OpenCV"
	@echo "make clean     remove $(VENV) and caches"

install: $(INSTALLED)
	@echo 'Now run `. $(BIN)/activate`, here and in each new terminal, so that your shell finds `flockmq`.'

develop: $(DEVELOPED)

define PREPARE_ENVIRONMENT
	@echo "Installing into $(VENV); the first time this takes about a minute."
	@tools/create_venv.sh $(VENV) $(PYTHON)
	@$(BIN)/pip install --quiet --disable-pip-version-check -c constraints.txt --upgrade pip  # Python's takes twice as long
endef

$(INSTALLED): pyproject.toml constraints.txt
	$(PREPARE_ENVIRONMENT)
	$(BIN)/pip install --disable-pip-version-check -c constraints.txt -e .
	@$(BIN)/python -m compileall -q -j 0 agent broker flockmq  # or each device of the first demo compiles the source
	@touch $@

# Without bytecode, since tests import a small part of these packages, and compile that themselves.
$(DEVELOPED): pyproject.toml constraints.txt
	@for name in $(EXTRA_NAMES); do \
	  sed -n '/^\[project.optional-dependencies\]/,/^\[/p' pyproject.toml | grep -q "^$$name = " \
	    || { echo "pyproject.toml has no extra \"$$name\""; exit 1; }; \
	done
	$(PREPARE_ENVIRONMENT)
	$(BIN)/pip install --disable-pip-version-check -c constraints.txt --no-compile \
	  --only-binary opencv-python-headless -e '.[$(subst $() ,$(COMMA),$(strip $(EXTRA_NAMES)))]'
	@touch $(INSTALLED) $(DEVELOPED)

demo: $(INSTALLED)
	$(BIN)/flockmq demo swarm $(OPTIONS)

bench: develop
	$(BIN)/pip install --quiet --disable-pip-version-check -c constraints.txt -e '.[bench,camera]'
	rm -rf bench-results && mkdir bench-results
	for name in $(BENCHMARKS); do \
	  echo "$$name"; $(BIN)/python -m bench $$name --json > bench-results/$$name.json || echo "$$name: see its problems"; \
	done
	for run in 2 3; do for name in $(HEADLINES); do \
	  echo "$$name, run $$run"; $(BIN)/python -m bench $$name --json > bench-results/$$name-$$run.json \
	    || echo "$$name: see its problems"; \
	done; done
	for name in $(REPLAYS); do \
	  [ -n "$(DATA)" ] && [ -d "$(DATA)/$$name" ] || { echo "$$name: left out, since DATA has no folder $$name"; continue; }; \
	  echo "$$name"; $(BIN)/python -m bench $$name --data "$(DATA)/$$name" --json > bench-results/$$name.json \
	    || echo "$$name: see its problems"; \
	done
	$(BIN)/python -m bench.page bench-results/*.json

fuzz: develop
	$(BIN)/python -m tools.fuzz_mqtt
	$(BIN)/pip install --quiet --disable-pip-version-check --only-binary :all: -c constraints.txt -e '.[fuzz]' \
	  && $(BIN)/python -c 'import atheris' \
	  || { echo "atheris has no wheel for this Python and machine; it is known to have one for CPython 3.11 on x86_64 Linux"; exit 1; }
	mkdir -p .fuzz && cd .fuzz && PYTHONPATH=.. ../$(BIN)/python ../tools/fuzz.py -max_total_time=$(FUZZ_SECONDS) \
	  -max_len=4096 -timeout=20 -rss_limit_mb=1024 corpus

check: develop
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-logo
	$(BIN)/mypy
	@if $(BIOME) --version >/dev/null 2>&1; then $(BIOME) lint --error-on-warnings; \
	else echo "not linted: the page's JavaScript, for which Biome needs npx (Debian: npm) and its registry"; fi

reference: develop
	$(BIN)/python -m tools.reference

# Versions stay as they are unless pyproject.toml or OPTIONS ask for others. It does not depend on `develop`, which
# fails while the two files disagree. The extras that are left out have environments of their own, in tools/.
lock:
	[ -e $(BIN)/pip ] || tools/create_venv.sh $(VENV) $(PYTHON)
	$(BIN)/pip install --quiet --disable-pip-version-check -c constraints.txt uv
	$(BIN)/uv pip compile --quiet --universal --python-version 3.11 --annotation-style line \
	  $(addprefix --extra ,dev camera cut grpc train bench fuzz browser) --group packaging \
	  --custom-compile-command "make lock" --output-file constraints.txt pyproject.toml $(OPTIONS)

# Lint and types run beside the tests, and are printed after them.
test: develop
	@log=$$(mktemp); $(MAKE) check >$$log 2>&1 & \
	$(MAKE) --no-print-directory test-quick; tests=$$?; \
	wait $$!; checked=$$?; cat $$log; rm $$log; \
	[ $$tests = 0 ] || echo "make test: tests have failed, see above"; [ $$tests$$checked = 00 ]

# The first command only loads conftest.py. In a new clone that compiles what all shards import, or each of them would.
test-quick: develop
	@$(BIN)/pytest --quiet --markers >/dev/null
	$(BIN)/python -m tests.support.shards --quiet $(NOT_AGAIN) --hypothesis-profile quick -m "not slow and not long and $(HERE)" $(TESTS)

# With PASSED, the quick tests that an earlier run has skipped are added.
test-slow: develop
	$(BIN)/pytest $(PARALLEL) $(NOT_AGAIN) -m "$(if $(PASSED),,slow and )not long and $(HERE)"

test-all: test
	$(MAKE) test-slow

# One part after the other, also with --jobs and after a failure.
test-long: develop
	@for part in $(PARTS); do \
	  case " $(LONG_PARTS) " in *" $$part "*) ;; *) echo "there is no part $$part; there are: $(LONG_PARTS)"; exit 2;; esac; \
	done
	@failed=; for part in $(PARTS); do \
	  echo "== $$part"; $(MAKE) --no-print-directory long-$$part || failed="$$failed $$part"; \
	done; [ -z "$$failed" ] || { echo "make test-long: these parts have failed:$$failed"; exit 1; }

$(LONG_FOLDERS:%=long-%):
	$(LONG_TESTS) tests/$(@:long-%=%)

long-other:
	$(LONG_TESTS) $(LONG_FOLDERS:%=--ignore=tests/%)

# `make test` draws only a fifth of their examples.
long-properties:
	$(BIN)/pytest $(PARALLEL) -m "hypothesis and not slow and not long and $(HERE)"

# A demo runs up to a dozen processes in real time. Beside other tests, they would miss their deadlines.
long-demos:
	$(BIN)/pytest -m "demo and $(HERE)"

long-compose:
	$(BIN)/pytest -m "long and docker"

long-oldest-python long-arm64 long-workflow:
	tools/check_$(subst -,_,$(@:long-%=%)).sh

long-oldest-opencv long-tflite-runtime long-sklearn long-pytorch long-tritonclient:
	tools/check_$(subst -,_,$(@:long-%=%)).sh -q

# A test that fails while it is measured, and so is slower, does not prevent the report.
coverage: develop
	rm -rf .coverage-report
	-$(BIN)/coverage run -m pytest $(PARALLEL) --hypothesis-profile quick -m "not slow and not long and $(HERE)"
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report
	$(BIN)/coverage html

arm64: develop
	tools/check_arm64.sh

wheel: $(INSTALLED)
	$(BIN)/pip wheel --quiet --disable-pip-version-check --no-deps -w dist .

release: develop
	$(BIN)/python -m tools.release

sweep: develop
	$(MAKE) --jobs 4 --keep-going sweep-meshes sweep-devices sweep-lives sweep-loop

sweep-meshes sweep-devices sweep-lives sweep-loop:
	$(BIN)/python -m sim $(filter-out --meshes,$(@:sweep-%=--%)) --sweep $(SWEEP_SECONDS) --seed $$(date +%s)

clean:
	rm -rf $(VENV) $(VENV)-uv .venv-pytorch .venv-tflite .venv-triton .venv-upgrade
	rm -rf .coverage-report .mypy_cache .ruff_cache .import_linter_cache .pytest_cache .hypothesis .fuzz *.egg-info
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
