// Package renamed gives the files and types of the protocol names that only this client uses. Protobuf for Go panics
// if two packages of a program register the same name, as this client and code that is generated from the protocol's
// files would. Names are not sent, so the messages stay the same.
package renamed

import (
	"strings"

	"google.golang.org/protobuf/types/descriptorpb"
)

// Folder is the beginning of the path of each renamed file.
const Folder = "millrace_go_client/"

// Files renames the protocol's own files, and all references to them.
func Files(files []*descriptorpb.FileDescriptorProto) {
	for _, file := range files {
		replace(file.Name, "millrace/", Folder)
		replace(file.Package, "millrace.", "millrace_go_client.")
		for at := range file.Dependency {
			replace(&file.Dependency[at], "millrace/", Folder)
		}
		messages(file.MessageType)
		for _, service := range file.Service {
			for _, method := range service.Method {
				reference(method.InputType)
				reference(method.OutputType)
			}
		}
	}
}

func messages(all []*descriptorpb.DescriptorProto) {
	for _, message := range all {
		for _, field := range message.Field {
			reference(field.TypeName)
		}
		messages(message.NestedType)
	}
}

func reference(name *string) { replace(name, ".millrace.", ".millrace_go_client.") }

func replace(name *string, prefix, with string) {
	if name != nil && strings.HasPrefix(*name, prefix) {
		*name = with + strings.TrimPrefix(*name, prefix)
	}
}
