# Builds the Go module's example and its driver for the crash table, and runs the module's own tests. It needs Go 1.24.

go_library := txn/clients/go
go_driver := mq-core/testing/mq-lab/clients/contract/go
go_library_sources := $(shell find $(go_library) -name '*.go' -o -name 'go.*')

target/contract-go/driver: $(go_library_sources) $(wildcard $(go_driver)/*)
	@$(require) go
	cd $(go_driver) && go build -buildvcs=false -o $(abspath $@) .

target/contract-go/example: $(go_library_sources)
	@$(require) go
	cd $(go_library) && go build -buildvcs=false -o $(abspath $@) ./example

.PHONY: test-library-go
test-library-go:
	@$(require) go
	! "$$(go env GOROOT)/bin/gofmt" -l $(go_library) $(go_driver) | grep .
	cd $(go_driver) && go vet -buildvcs=false .
	cd $(go_library) && go vet -buildvcs=false ./... && go test -buildvcs=false ./...
