// Calls any method of gRPC. It reads the .proto files at its start, so there is no generated code to keep current.

package main

import (
	"context"
	"io"
	"io/fs"
	"log"
	"math/rand/v2"
	"os"
	"strings"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/linker"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
)

type grpcClient struct {
	descriptors linker.Resolver
	connections [sharedConnections]*grpc.ClientConn
}

func newGRPCClient(address, protoFolder string) (*grpcClient, error) {
	names, err := fs.Glob(os.DirFS(protoFolder), "berth/*/*.proto")
	if err != nil {
		return nil, err
	}
	sources := &protocompile.SourceResolver{ImportPaths: []string{protoFolder}}
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(sources)}
	files, err := compiler.Compile(context.Background(), names...)
	if err != nil {
		return nil, err
	}

	client := &grpcClient{descriptors: files.AsResolver()}
	plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
	for place := range client.connections {
		client.connections[place], err = grpc.NewClient("passthrough:///"+address, plaintext, grpc.WithNoProxy())
		if err != nil {
			return nil, err
		}
	}
	return client, nil
}

func (c *grpcClient) send(ctx context.Context, request *request, sent func()) []status {
	method := c.method(request.Method)
	message := dynamicpb.NewMessage(method.Input())
	if err := protojson.Unmarshal(request.Body.fill(), message); err != nil {
		log.Fatalf("%s: %v", request.Method, err)
	}

	// The library would send the context's deadline, and so give gRPC more time than the other protocols have.
	call, cancel := context.WithCancel(context.Background())
	context.AfterFunc(ctx, cancel)

	connection := c.connections[rand.N(sharedConnections)]
	stream, err := connection.NewStream(call, &grpc.StreamDesc{ServerStreams: method.IsStreamingServer()}, "/"+request.Method)
	if err != nil {
		return []status{notSent}
	}
	sent()
	if err := stream.SendMsg(message); err != nil && err != io.EOF {
		return []status{judgeError(request, err)}
	}

	var statuses []status
	for range request.Items {
		if err := stream.RecvMsg(new(emptypb.Empty)); err != nil {
			return append(statuses, judgeError(request, err))
		}
		statuses = append(statuses, served)
	}
	return statuses
}

func (c *grpcClient) method(name string) protoreflect.MethodDescriptor {
	found, err := c.descriptors.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(name, "/", ".")))
	if err != nil {
		log.Fatalf("%s: %v", name, err)
	}
	return found.(protoreflect.MethodDescriptor)
}

func judgeError(request *request, err error) status {
	failure := grpcstatus.Convert(err)
	for _, detail := range failure.Details() {
		if info, isInfo := detail.(*errdetails.ErrorInfo); isInfo {
			return judgeCode(request, info.Reason, []byte(err.Error()))
		}
	}

	switch failure.Code() {
	case codes.Canceled, codes.DeadlineExceeded, codes.Unavailable:
		return noAnswer
	default:
		return complain(request, []byte(err.Error()))
	}
}
