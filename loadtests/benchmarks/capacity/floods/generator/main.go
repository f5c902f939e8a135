// The generator sends a mix of requests to one gateway, over HTTP/1.1, gRPC and the socket.
//
//	generator PROTO_FOLDER REQUESTS 0 ADDRESS PORT
//
// Each line of the file REQUESTS is a request as JSON, and the lines take turns. The other arguments, the input and the
// records are those of ../../generator.c, so that load.py can run both. This one has no retries, hence the 0.
package main

import (
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"runtime/debug"
)

// The number of sockets, and of connections for gRPC. Together they may have more requests open than a gateway admits.
const sharedConnections = 128

func main() {
	log.SetFlags(0)
	log.SetPrefix("generator: ")
	if len(os.Args) != 6 || os.Args[3] != "0" {
		log.Fatal("usage: generator PROTO_FOLDER REQUESTS 0 ADDRESS PORT")
	}

	// The generator shares the processors with the cluster, so it trades memory for time.
	debug.SetGCPercent(400)

	requests, err := readRequests(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	address := net.JoinHostPort(os.Args[4], os.Args[5])
	grpc, err := newGRPCClient(address, os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	running := load{
		requests: requests,
		clients:  map[string]client{"http": newHTTPClient(address), "grpc": grpc, "socket": newSocketClient(address)},
		records:  newRecorder(os.Stdout),
	}
	offers := make(chan offer)
	go readOffers(offers)
	running.run(offers)
}

func readOffers(offers chan<- offer) {
	defer close(offers)
	for {
		var next offer
		_, err := fmt.Scanln(&next.rate, &next.clients, &next.burst)
		if err == io.EOF {
			return
		}
		if err != nil {
			log.Fatalf("expected RATE CLIENTS BURST: %v", err)
		}
		offers <- next
	}
}
