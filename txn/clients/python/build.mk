# Builds the Python driver and example of the SQL contract, and tests the package. All output goes below target.

python_library := txn/clients/python
python_driver := mq-core/testing/mq-lab/clients/contract/python
python_output := target/contract-python
# The official client writes its log below HOME.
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
	printf '#!/bin/sh\nexec env %s "%s" "%s" "$$@"\n' '$(python_environment)' \
		'$(abspath $(python_output))/venv/bin/python' '$(abspath $(filter %.py,$^))' >$@
	chmod +x $@

.PHONY: test-library-python
test-library-python: $(python_output)/venv/installed $(python_output)/lint/installed
	$(python_output)/lint/bin/ruff format --no-cache --check --config $(python_library)/pyproject.toml \
		$(python_library) $(python_driver)
	$(python_output)/lint/bin/ruff check --no-cache $(python_library)
	$(python_output)/lint/bin/mypy --config-file $(python_library)/pyproject.toml --cache-dir $(python_output)/mypy \
		--python-executable $(python_output)/venv/bin/python $(python_library)/src $(python_library)/example
	$(python_environment) $(python_output)/venv/bin/python -m unittest discover --start-directory $(python_library)/tests
