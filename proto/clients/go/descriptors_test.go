package millrace

import (
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"millrace.dev/client/internal/renamed"
)

// Run `go run ./internal/generate` after each change of the protocol. It writes internal/pb.
func TestTheGeneratedCodeIsThatOfTheProtocol(test *testing.T) {
	encoded, err := os.ReadFile("../../src/generated/descriptor.bin")
	if os.IsNotExist(err) {
		test.Skip("this is not the repository")
	}
	files := &descriptorpb.FileDescriptorSet{}
	if err := proto.Unmarshal(encoded, files); err != nil {
		test.Fatal(err)
	}
	renamed.Files(files.File)
	for _, wanted := range files.GetFile() {
		if !strings.HasPrefix(wanted.GetName(), renamed.Folder) {
			continue
		}
		file, err := protoregistry.GlobalFiles.FindFileByPath(wanted.GetName())
		if err != nil {
			test.Fatal(err)
		}
		wanted.SourceCodeInfo = nil
		if !proto.Equal(protodesc.ToFileDescriptorProto(file), wanted) {
			test.Errorf("%s has changed: go run ./internal/generate", wanted.GetName())
		}
	}
}

func TestTheNamesOfTheProtocolAreLeftToGeneratedCode(test *testing.T) {
	if _, err := protoregistry.GlobalTypes.FindMessageByName("millrace.v1.Message"); err == nil {
		test.Error("a program with code of its own for the protocol would panic")
	}
}
