# Builds the programs in other languages that a benchmark runs, below the repository's target/. Each target is a benchmark's name.
# `orders-go`, `orders-python`, `orders-spring` and `orders-typescript` build one language of `orders`.

root := ../../../..
target := $(root)/target
require := $(root)/.ci/require
maven := mvn --quiet --batch-mode
clients := $(root)/mq-core/testing/mq-compatibility/clients
libraries := $(root)/txn/clients
orders := $(abspath $(target))/bench-orders

.PHONY: apache cluster languages multi-broker orders orders-go orders-python orders-spring orders-typescript txn starter

apache:
	$(MAKE) -C $(clients) apache
cluster: apache
	$(MAKE) -C $(clients) java
languages: apache $(target)/bench-spring/bench-spring.jar
	$(MAKE) -C $(libraries)/python driver
multi-broker: apache
orders: orders-go orders-python orders-spring orders-typescript
txn: apache $(target)/bench-txn/bench-txn.jar

# `make lint` only checks this program's format, because vet would compile River.
orders-go:
	@$(require) go1.24
	cd go && go vet -buildvcs=false . && go build -buildvcs=false -o $(orders)/go .

orders-python: $(orders)/venv/installed
	printf '#!/bin/sh\nexec env PYTHONPATH="%s" PYTHONPYCACHEPREFIX="%s" "%s" "%s" "$$@"\n' '$(abspath $(libraries))/python/src' \
		'$(orders)/bytecode' '$(orders)/venv/bin/python' '$(abspath python/orders.py)' >$(orders)/python
	chmod +x $(orders)/python

orders-spring: $(target)/bench-spring/bench-spring.jar
	mkdir -p $(orders)
	printf '#!/bin/sh\nexec java -Xms512m -Xmx512m -cp "%s" orders.Orders "$$@"\n' '$(abspath $<)' >$(orders)/spring
	chmod +x $(orders)/spring

orders-typescript: typescript/node_modules/.package-lock.json
	$(MAKE) -C $(libraries)/typescript build/built
	cd typescript && npx tsc
	mkdir -p $(orders)
	printf '#!/bin/sh\nexec node "%s" "$$@"\n' '$(abspath typescript/target/main.js)' >$(orders)/typescript
	chmod +x $(orders)/typescript

# The library is only linked, so that this lock file does not repeat its dependencies.
typescript/node_modules/.package-lock.json: typescript/package-lock.json
	@$(require) npm
	cd typescript && npm ci --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null
	ln -s $(abspath $(libraries))/typescript typescript/node_modules/checkback
	@touch $@

$(orders)/venv/installed: python/requirements.txt
	@$(require) python3-venv
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --require-hashes --requirement $<
	@touch $@

# The starter's Makefile names its copy by this path.
starter:
	$(MAKE) -C $(libraries)/spring ../../../target/spring-starter/pom.xml

$(target)/bench-txn/bench-txn.jar: txn/pom.xml $(shell find txn/src -type f)
	@$(require) javac mvn
	$(maven) --file $< package
	@touch $@

# The reactor includes the copy of the starter that `starter` makes.
$(target)/bench-spring/bench-spring.jar: $(shell find -L spring $(root)/txn/clients/spring -type f -not -name '*.md') | starter
	@$(require) javac mvn
	rm -rf $(@D)/lib
	$(maven) --file spring/reactor.xml -Dmaven.test.skip package
	@touch $@
