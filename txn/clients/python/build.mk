# Builds the Python driver and example of the SQL contract, and tests the package. All output goes below target.

python_library := txn/clients/python
python_driver := mq-core/testing/mq-lab/clients/contract/python
python_output := target/contract-python
# One test imports the official client, which writes its log below HOME.
python_environment := HOME="$(abspath $(python_output))" PYTHONPATH="$(abspath $(python_library)/src)" \
	PYTHONPYCACHEPREFIX="$(abspath $(python_output)/bytecode)"

$(python_output)/venv/installed: $(python_driver)/requirements.txt
$(python_output)/lint/installed: $(python_library)/requirements-lint.txt
$(python_output)/venv/installed $(python_output)/lint/installed:
	@$(require) python3-venv
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --no-compile --require-hashes --requirement $^
	@touch $@

$(python_output)/driver: $(python_driver)/driver.py $(python_output)/venv/installed
$(python_output)/example: $(python_library)/example/loyalty.py $(python_output)/venv/installed
$(python_output)/driver $(python_output)/example:
	printf '#!/bin/sh\nexec env %s "$${DRIVER_PYTHON:-%s}" "%s" "$$@"\n' '$(python_environment)' \
		'$(abspath $(python_output))/venv/bin/python' '$(abspath $(filter %.py,$^))' >$@
	chmod +x $@

python_descriptors := $(python_library)/src/checkback/_rocketmq.binpb
python_protoc := $(python_output)/venv/bin/python -m grpc_tools.protoc --include_imports \
	--proto_path=mq-core/common/mq-grpc-api/proto apache/rocketmq/v2/service.proto

.PHONY: generate-python dist-library-python test-library-python
generate-python: $(python_output)/venv/installed
	$(python_protoc) --descriptor_set_out=$(python_descriptors)

dist-library-python: $(python_output)/lint/installed
	rm -rf target/libraries/python
	cd $(python_library) && "$(abspath $(python_output))/lint/bin/hatchling" build --target wheel \
		--directory "$(abspath target/libraries/python)"

test-library-python: $(python_output)/venv/installed dist-library-python
	$(python_protoc) --descriptor_set_out=$(python_output)/fresh.binpb
	@cmp $(python_output)/fresh.binpb $(python_descriptors) || { echo 'run: make generate-python'; exit 1; }
	$(python_output)/lint/bin/ruff format --no-cache --check --config $(python_library)/pyproject.toml \
		$(python_library) $(python_driver) $(clients)/bench-python
	$(python_output)/lint/bin/ruff check --no-cache $(python_library)
	$(python_output)/lint/bin/ruff check --no-cache --isolated --select B,F $(python_driver) $(clients)/bench-python
	$(python_output)/lint/bin/mypy --config-file $(python_library)/pyproject.toml --cache-dir $(python_output)/mypy \
		--python-executable $(python_output)/venv/bin/python $(python_library)/src $(python_library)/example
	@# The tests import the wheel, so that they notice a file that it lacks.
	$(python_environment) PYTHONPATH="$$(echo target/libraries/python/*.whl)" \
		$(python_output)/venv/bin/python -m unittest discover --start-directory $(python_library)/tests

# The oldest releases that the how-to page names, and the newest ones. All other packages keep the driver's pins.
python_oldest := 3.10 Django==5.2 SQLAlchemy==2.0.43 psycopg[binary,pool]==3.2.1 pydantic==2.7.0
python_newest := 3.13 Django==6.1.4 SQLAlchemy==2.1.10 psycopg[binary,pool]==3.3.11 pydantic==2.14.4

$(python_output)/release-%/installed: $(python_driver)/requirements.txt $(python_library)/build.mk
	@command -v micromamba >/dev/null || { echo "this needs micromamba, to install Python from conda-forge: https://mamba.readthedocs.io"; exit 1; }
	rm -rf $(@D)
	micromamba create --yes --quiet --prefix $(abspath $(@D)) --override-channels --channel conda-forge python=$(firstword $(python_$*)) pip
	set -f; $(@D)/bin/python -m pip install --quiet --no-compile $(wordlist 2,9,$(python_$*)) \
		$$(grep -o '^[a-z][^ ]*' $< | grep -Ev '^(django|sqlalchemy|psycopg|pydantic)')
	@touch $@

.PHONY: test-python-releases
test-python-releases: test-python-release-oldest test-python-release-newest ## Python's cases of test-languages on the oldest and the newest Python and frameworks; needs micromamba

test-python-release-%: $(python_output)/release-%/installed databases pgpool nginx $(python_output)/driver $(python_output)/example test-build
	$(python_environment) $(<D)/bin/python -m unittest discover --start-directory $(python_library)/tests
	$(call run_part,$(call filterset,txn-relay/languages::.*(python|django|alembic)),DRIVER_PYTHON="$(abspath $(<D))/bin/python",$(with_slow_tests))

test-python-release-%: with_faults := $(with_slow_tests)
.PRECIOUS: $(python_output)/release-%/installed
