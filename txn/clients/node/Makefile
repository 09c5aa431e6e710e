# `example` installs the programs of docs/how-to/node.md with their dependencies into target/contract-node.
# Node needs no library, so there is nothing to test or to release here.

root := ../../..

.PHONY: example
example: $(root)/target/contract-node/installed

$(root)/target/contract-node/installed: consume.mjs publish.mjs package.json package-lock.json
	@$(root)/.ci/require npm
	mkdir -p $(@D) && cp $^ $(@D)
	cd $(@D) && npm ci --ignore-scripts --no-audit --no-fund >/dev/null
	@touch $@
