# `all` installs the programs that these tests run, below the repository's target/:
# stripe-mock, and a Python environment with localstripe and Stripe's SDK.

root := ../../../..

.PHONY: all
all: $(root)/target/stripe-mock/stripe-mock $(root)/target/stripe-python/installed

$(root)/target/stripe-mock/stripe-mock:
	@$(root)/.ci/require go1.24
	GOBIN=$(abspath $(@D)) go install github.com/stripe/stripe-mock@v0.208.0

$(root)/target/stripe-python/installed: requirements.txt
	@$(root)/.ci/require python3-venv
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --require-hashes --requirement $<
	@touch $@
