# Builds the programs in other languages that the tests run, below the repository's target/.
# `java`, `grpc-java`, `apache` and `drivers` build only that part. `spellings` regenerates the tables of mq-protocol's tests.

root := ../../../..
target := $(root)/target
require := $(root)/.ci/require
maven := mvn --quiet --batch-mode

test_jars := $(addprefix $(target)/,java-clients/java-clients.jar java-clients-4/java-clients.jar mqadmin/mqadmin.jar \
	spring-clients/spring-clients.jar grpc-java/grpc-java.jar grpc-java-oldest/grpc-java.jar grpc-spring/grpc-spring.jar)
apache_servers := $(target)/apache/fetched $(target)/apache-proxy/fetched
python_environments := $(patsubst %,$(target)/%/installed,cpp-clients grpc-python patroni seekdb)
node_packages := $(target)/node-clients/installed $(target)/grpc-node/installed

.PHONY: all java grpc-java apache drivers spellings

all: apache drivers $(test_jars) $(python_environments) $(node_packages) $(target)/go-clients/go-clients \
	$(target)/grpc-go/scenarios $(target)/grpc-rust/debug/scenarios $(target)/grpc-java-5.0.3/rocketmq-client-java-5.0.3.jar
java: $(target)/java-clients/java-clients.jar
grpc-java: $(target)/grpc-java/grpc-java.jar
apache: $(apache_servers)

# Each driver of the conformance suite is built together with the library that it drives.
drivers:
	$(MAKE) -C $(root)/txn/clients/spring driver
	$(MAKE) -C $(root)/txn/clients/go driver
	$(MAKE) -C $(root)/txn/clients/python driver
	$(MAKE) -C $(root)/txn/clients/typescript driver

spellings: $(target)/apache/fetched
	java -cp '$(target)/apache/lib/*' spellings/Spellings.java $(root)/mq-core/common/mq-protocol/tests/spellings

$(target)/apache/fetched: apache/pom.xml
$(target)/apache-proxy/fetched: apache-proxy/pom.xml
$(target)/java-clients/java-clients.jar: java/pom.xml $(shell find java/src -type f)
$(target)/java-clients-4/java-clients.jar: java/pom.xml $(shell find java/src -type f)
$(target)/java-clients-4/java-clients.jar: profile := --activate-profiles client-4
$(target)/mqadmin/mqadmin.jar: mqadmin/pom.xml $(shell find mqadmin/src -type f)
$(target)/spring-clients/spring-clients.jar: spring/pom.xml $(shell find spring/src -type f)
$(target)/grpc-java/grpc-java.jar: grpc/java/pom.xml $(shell find grpc/java/src -type f)
$(target)/grpc-java-oldest/grpc-java.jar: grpc/java/pom.xml $(shell find grpc/java/src -type f)
$(target)/grpc-java-oldest/grpc-java.jar: profile := --activate-profiles oldest
$(target)/grpc-spring/grpc-spring.jar: grpc/spring/pom.xml $(shell find grpc/java/src grpc/spring/src -type f)
$(apache_servers) $(test_jars):
	@$(require) javac mvn
	$(maven) --file $(filter %/pom.xml,$^) $(profile) package
	@touch $@

$(target)/grpc-java-5.0.3/rocketmq-client-java-5.0.3.jar:
	@$(require) mvn
	$(maven) org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy \
		-Dartifact=org.apache.rocketmq:rocketmq-client-java:5.0.3 -DoutputDirectory=$(abspath $(@D))

$(target)/cpp-clients/installed: cpp/requirements.txt
$(target)/grpc-python/installed: grpc/python/requirements.txt
$(target)/patroni/installed: databases/patroni.txt
$(target)/seekdb/installed: databases/seekdb.txt
$(python_environments):
	@$(require) python3-venv
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --require-hashes --requirement $^
	@touch $@

$(target)/node-clients/installed: node/package.json node/package-lock.json
$(target)/grpc-node/installed: grpc/node/package.json grpc/node/package-lock.json
$(node_packages):
	@$(require) npm
	mkdir -p $(@D) && cp $^ $(@D)
	cd $(@D) && npm ci --no-audit --no-fund >/dev/null
	@touch $@

$(target)/go-clients/go-clients: $(wildcard go/*)
	@$(require) go
	cd go && go build -buildvcs=false -o $(abspath $@) .

$(target)/grpc-go/scenarios: $(shell find grpc/go -type f)
	@$(require) go1.24
	cd grpc/go && go build -buildvcs=false -o $(abspath $(@D))/quickstart ./quickstart
	cd grpc/go && go build -buildvcs=false -o $(abspath $@) .

$(target)/grpc-rust/debug/scenarios: $(wildcard grpc/rust/Cargo.* grpc/rust/*/*.rs)
	@$(require) cargo cc
	cargo build --quiet --locked --manifest-path grpc/rust/Cargo.toml --target-dir $(target)/grpc-rust
	@touch $@
