module berth.invalid/floods

go 1.24

require (
	github.com/bufbuild/protocompile v0.14.1 // reads the .proto files without protoc
	github.com/coder/websocket v1.8.14 // the client for the socket
	golang.org/x/sys v0.35.0 // the clock that Python reads too
	google.golang.org/genproto/googleapis/rpc v0.0.0-20250707201910-8d1bb00bc6a7 // ErrorInfo, which has Berth's error code
	google.golang.org/grpc v1.75.1 // the client for gRPC
	google.golang.org/protobuf v1.36.6 // makes messages from JSON
)

require (
	golang.org/x/net v0.43.0 // indirect
	golang.org/x/sync v0.16.0 // indirect
	golang.org/x/text v0.28.0 // indirect
)
