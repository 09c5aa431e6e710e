# Builds the Go module's archive, its example and its driver for the crash table, and runs the module's own tests.

go_library := txn/clients/go
go_driver := mq-core/testing/mq-lab/clients/contract/go
go_library_sources := $(shell find $(go_library) -name '*.go' -o -name 'go.*' -o -name '*.sql')
go_release := checkback-go-$(shell sed -n 's/^const version = "\(.*\)"/\1/p' $(go_library)/transport.go)
# $(call go_generate,DIRECTORY)
go_generate = cd $(go_library)/internal/generate && go run -buildvcs=false . $(abspath mq-core/common/mq-grpc-api/proto $(1))

target/contract-go/driver: $(go_library_sources) $(wildcard $(go_driver)/*)
	@$(require) go1.24
	cd $(go_driver) && go build -buildvcs=false -o $(abspath $@) .

target/contract-go/example: $(go_library_sources)
	@$(require) go1.24
	cd $(go_library) && go build -buildvcs=false -o $(abspath $@) ./example

.PHONY: generate-go
generate-go:
	@$(require) go1.24
	$(call go_generate,$(go_library)/internal/wire)
	cp txn/txn-sdk/statements/*.sql $(go_library)/statements

.PHONY: dist-library-go
dist-library-go:
	rm -rf target/libraries/go target/contract-go/$(go_release)
	mkdir -p target/libraries/go target/contract-go
	cp -RL $(go_library) target/contract-go/$(go_release)
	cd target/contract-go/$(go_release) && rm -r build.mk internal/generate
	tar -C target/contract-go -czf target/libraries/go/$(go_release).tar.gz $(go_release)

.PHONY: test-library-go
test-library-go:
	@$(require) go1.24
	mkdir -p target/contract-go/wire
	$(call go_generate,target/contract-go/wire)
	diff -rq target/contract-go/wire $(go_library)/internal/wire || { echo 'run `make generate-go`'; exit 1; }
	diff -rq txn/txn-sdk/statements $(go_library)/statements || { echo 'run `make generate-go`'; exit 1; }
	! "$$(go env GOROOT)/bin/gofmt" -l $(go_library) $(go_driver) | grep .
	cd $(go_driver) && go vet -buildvcs=false .
	cd $(go_library) && go vet -buildvcs=false ./... && go test -buildvcs=false ./...
