# Installs the Node example with its dependencies. Node needs no library.

target/contract-node/installed: $(addprefix txn/clients/node/,example.mjs package.json package-lock.json) | node
	mkdir -p $(@D) && cp $^ $(@D)
	cd $(@D) && npm ci --ignore-scripts --no-audit --no-fund >/dev/null
	@touch $@
