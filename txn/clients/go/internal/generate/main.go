// Generates package wire from the broker's .proto files. Its arguments are their root and the output directory.
//
// It renames the proto package and the file paths. RocketMQ's client registers the original ones, and protobuf panics
// if a program registers a name twice. This is a module of its own, so that services do not depend on the compiler.
package main

import (
	"context"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/cmd/protoc-gen-go/internal_gengo"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/pluginpb"
)

func main() {
	rename := strings.NewReplacer(
		"apache/rocketmq/v2", "checkback/wire",
		"package apache.rocketmq.v2;", `package checkback.wire; option go_package = "./wire";`,
	)
	paths := []string{"checkback/wire/definition.proto", "checkback/wire/service.proto"}
	sources := map[string]string{}
	for _, path := range paths {
		source, err := os.ReadFile(filepath.Join(os.Args[1], "apache/rocketmq/v2", filepath.Base(path)))
		check(err)
		sources[path] = rename.Replace(string(source))
	}
	resolver := &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(sources)}
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(resolver)}
	imports := []string{"google/protobuf/duration.proto", "google/protobuf/timestamp.proto"}
	files, err := compiler.Compile(context.Background(), append(imports, paths...)...)
	check(err)

	request := &pluginpb.CodeGeneratorRequest{FileToGenerate: paths}
	for _, file := range files {
		request.ProtoFile = append(request.ProtoFile, protodesc.ToFileDescriptorProto(file))
	}
	plugin, err := protogen.Options{}.New(request)
	check(err)
	for _, path := range paths {
		code, err := internal_gengo.GenerateFile(plugin, plugin.FilesByPath[path]).Content()
		check(err)
		name := strings.TrimSuffix(filepath.Base(path), ".proto") + ".pb.go"
		check(os.WriteFile(filepath.Join(os.Args[2], name), code, 0o644))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
