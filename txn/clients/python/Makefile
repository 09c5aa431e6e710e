# `example` and `driver` write launchers for the example and the conformance suite's driver. `dist` builds the wheel. `lint` runs ruff
# and mypy. `test` runs the unit tests, and `releases` runs them on the oldest and the newest Python. `generate` compiles the .proto files.

root := $(abspath ../../..)
output := $(root)/target/contract-python
wheels := $(root)/target/libraries/python
driver := $(root)/txn/clients/conformance/drivers/python
benchmark := $(root)/mq-core/testing/mq-benchmarks/programs/python
fixture_writers := $(root)/mq-core/testing/fixture-writers
python := $(output)/venv/bin/python
descriptors := src/checkback/_rocketmq.binpb
protoc := $(python) -m grpc_tools.protoc --include_imports \
	--proto_path=$(root)/mq-core/common/mq-grpc-api/proto apache/rocketmq/v2/service.proto
# One test imports the official client, which writes its log below HOME. Without bytecode, each start would take seconds.
environment := PYTHONDONTWRITEBYTECODE= HOME=$(output) PYTHONPATH=$(CURDIR)/src PYTHONPYCACHEPREFIX=$(output)/bytecode

# The oldest releases that docs/develop/python.md names, and the newest ones. All other packages keep the driver's pins.
python_oldest := 3.10
python_newest := 3.13
packages_oldest := Django==5.2 SQLAlchemy==2.0.43 'psycopg[binary,pool]==3.2.1' pydantic==2.7.0
packages_newest := Django==6.1.4 SQLAlchemy==2.1.10 'psycopg[binary,pool]==3.3.11' pydantic==2.14.4

.PHONY: example driver lint test releases dist generate

example: $(output)/example
driver: $(output)/driver

$(output)/example: example/loyalty.py
$(output)/driver: $(driver)/driver.py
$(output)/example $(output)/driver: $(output)/venv/installed
	printf '#!/bin/sh\nexec env %s "$${DRIVER_PYTHON:-%s}" "%s" "$$@"\n' '$(environment)' \
		'$(python)' '$(abspath $(filter %.py,$^))' >$@
	chmod +x $@

$(output)/venv/installed: $(driver)/requirements.txt
$(output)/lint/installed: requirements-lint.txt
$(output)/venv/installed $(output)/lint/installed:
	@$(root)/.ci/require python3-venv
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --no-compile --require-hashes --requirement $^
	@touch $@

lint: $(output)/venv/installed $(output)/lint/installed
	$(protoc) --descriptor_set_out=$(output)/fresh.binpb
	cmp $(output)/fresh.binpb $(descriptors) || { echo 'run: make -C txn/clients/python generate'; exit 1; }
	$(output)/lint/bin/ruff format --no-cache --check --config pyproject.toml . $(driver) $(benchmark) $(fixture_writers)
	$(output)/lint/bin/ruff check --no-cache --config pyproject.toml . $(fixture_writers)
	$(output)/lint/bin/ruff check --no-cache --isolated --select B,F $(driver) $(benchmark)
	$(output)/lint/bin/mypy --cache-dir $(output)/mypy --python-executable $(python) src example

# The tests import the wheel, so that they notice a file that it lacks.
test: $(output)/venv/installed dist
	$(environment) PYTHONPATH="$$(echo $(wheels)/*.whl)" $(python) -m unittest discover --start-directory tests

releases: $(output)/release-oldest/installed $(output)/release-newest/installed
	$(environment) $(output)/release-oldest/bin/python -m unittest discover --start-directory tests
	$(environment) $(output)/release-newest/bin/python -m unittest discover --start-directory tests

$(output)/release-%/installed: $(driver)/requirements.txt Makefile
	@$(root)/.ci/require micromamba
	rm -rf $(@D)
	micromamba create --yes --quiet --prefix $(@D) --override-channels --channel conda-forge python=$(python_$*) pip
	$(@D)/bin/python -m pip install --quiet --no-compile $(packages_$*) \
		$$(grep -o '^[a-z][^ ]*' $< | grep -Ev '^(django|sqlalchemy|psycopg|pydantic)')
	@touch $@

dist: $(output)/lint/installed
	rm -rf $(wheels)
	$(output)/lint/bin/hatchling build --target wheel --directory $(wheels)

generate: $(output)/venv/installed
	$(protoc) --descriptor_set_out=$(descriptors)
