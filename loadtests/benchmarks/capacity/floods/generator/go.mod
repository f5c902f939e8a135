module berth.invalid/floods

go 1.27

require (
	github.com/bufbuild/protocompile v0.14.1 // reads the .proto files without protoc
	github.com/coder/websocket v1.8.17 // the client for the socket
	golang.org/x/sys v0.51.0 // the clock that Python reads too
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // ErrorInfo, which has Berth's error code
	google.golang.org/grpc v1.86.0 // the client for gRPC
	google.golang.org/protobuf v1.36.12 // makes messages from JSON
)

require (
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sync v0.25.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)
