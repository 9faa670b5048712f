// Command generate writes internal/pb. It runs protoc-gen-go with the descriptors in the repository, so that
// protoc is not needed.
package main

import (
	"bytes"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"

	"millrace.dev/client/internal/renamed"
)

const (
	descriptors = "../../src/generated/descriptor.bin"
	output      = "internal/pb"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	encoded, err := os.ReadFile(descriptors)
	if err != nil {
		return err
	}
	files := &descriptorpb.FileDescriptorSet{}
	if err := proto.Unmarshal(encoded, files); err != nil {
		return err
	}
	renamed.Files(files.File)
	request := &pluginpb.CodeGeneratorRequest{ProtoFile: files.File}
	parameters := []string{"paths=source_relative"}
	for _, file := range files.File {
		if strings.HasPrefix(file.GetName(), renamed.Folder) {
			request.FileToGenerate = append(request.FileToGenerate, file.GetName())
			parameters = append(parameters, fmt.Sprintf("M%s=millrace.dev/client/internal/pb;pb", file.GetName()))
		}
	}
	request.Parameter = new(strings.Join(parameters, ","))
	input, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	plugin := exec.Command("go", "run", "google.golang.org/protobuf/cmd/protoc-gen-go")
	plugin.Stdin, plugin.Stderr = bytes.NewReader(input), os.Stderr
	answer, err := plugin.Output()
	if err != nil {
		return fmt.Errorf("protoc-gen-go: %w", err)
	}
	response := &pluginpb.CodeGeneratorResponse{}
	if err := proto.Unmarshal(answer, response); err != nil {
		return err
	}
	if response.Error != nil {
		return fmt.Errorf("protoc-gen-go: %s", response.GetError())
	}
	for _, file := range response.File {
		path := filepath.Join(output, filepath.Base(file.GetName()))
		if err := os.WriteFile(path, []byte(file.GetContent()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
