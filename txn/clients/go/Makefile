# `example` and `driver` build the example and the conformance suite's driver. `lint` checks both, too. `test` runs the unit tests.
# `dist` packs the module into target/libraries/go. `generate` updates internal/wire and statements.

root := ../../..
output := $(root)/target/contract-go
require := $(root)/.ci/require
driver := $(root)/txn/clients/conformance/drivers/go
protos := $(abspath $(root)/mq-core/common/mq-grpc-api/proto)
sources := $(shell find . -name '*.go' -o -name 'go.*' -o -name '*.sql')
release := checkback-go-$(shell sed -n 's/^const version = "\(.*\)"/\1/p' transport.go)

# Optimising SQLite for the tests would take minutes.
export CGO_CFLAGS := -O0

.PHONY: example driver lint test dist generate

example: $(output)/example
driver: $(output)/driver

$(output)/example: $(sources)
	@$(require) go1.24
	go build -buildvcs=false -o $@ ./example

$(output)/driver: $(sources) $(wildcard $(driver)/*)
	@$(require) go1.24 cc
	cd $(driver) && go build -buildvcs=false -o $(abspath $@) .

lint:
	@$(require) go1.24
	mkdir -p $(output)/wire
	cd internal/generate && go run -buildvcs=false . $(protos) $(abspath $(output)/wire)
	diff -rq $(output)/wire internal/wire && diff -rq $(root)/txn/txn-sdk/statements statements || \
		{ echo 'run: make -C txn/clients/go generate'; exit 1; }
	! "$$(go env GOROOT)/bin/gofmt" -l . $(driver) | grep .
	cd $(driver) && go vet -buildvcs=false .
	go vet -buildvcs=false ./...

test:
	@$(require) go1.24 cc
	go test -buildvcs=false ./...

dist:
	rm -rf $(root)/target/libraries/go $(output)/$(release)
	mkdir -p $(root)/target/libraries/go $(output)
	cp -RL . $(output)/$(release)
	cd $(output)/$(release) && rm -r Makefile internal/generate
	tar -C $(output) -czf $(root)/target/libraries/go/$(release).tar.gz $(release)

generate:
	@$(require) go1.24
	cd internal/generate && go run -buildvcs=false . $(protos) $(abspath internal/wire)
	cp $(root)/txn/txn-sdk/statements/*.sql statements
