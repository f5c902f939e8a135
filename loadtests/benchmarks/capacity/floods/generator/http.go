// Sends requests over HTTP/1.1, each on a connection that is otherwise idle. That covers REST, event streams and MCP.

package main

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptrace"
	"time"
)

const (
	// A gateway accepts 16,384, and the quiet caller needs some.
	connectionsMax = 14_000
	// Shorter than the time after which a gateway closes an idle connection.
	idleTimeout     = 15 * time.Second
	messageBytesMax = 16 << 20
)

type httpClient struct {
	origin    string
	transport *http.Transport
}

func newHTTPClient(address string) *httpClient {
	return &httpClient{"http://" + address, &http.Transport{
		DialContext:         dial,
		DisableCompression:  true,
		IdleConnTimeout:     idleTimeout,
		MaxConnsPerHost:     connectionsMax,
		MaxIdleConnsPerHost: connectionsMax,
	}}
}

func (c *httpClient) send(ctx context.Context, request *request, sent func()) []status {
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { sent() }})
	url := c.origin + string(request.Path.fill())
	outgoing, err := http.NewRequestWithContext(ctx, request.Method, url, bytes.NewReader(request.Body.fill()))
	if err != nil {
		log.Fatal(err)
	}
	for name, value := range request.Headers {
		outgoing.Header.Set(name, value)
	}

	response, err := c.transport.RoundTrip(outgoing)
	if err != nil {
		return []status{noAnswer}
	}
	defer response.Body.Close()

	switch {
	case response.StatusCode >= 300:
		return readAnswer(request, response.Body, 1)
	case request.IsStream:
		return readEvents(request, response.Body)
	case request.Success != "":
		return readAnswer(request, response.Body, request.Items)
	}
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return []status{noAnswer}
	}
	return []status{served}
}

func readAnswer(request *request, body io.Reader, items int) []status {
	answer, err := io.ReadAll(body)
	if err != nil {
		return []status{noAnswer}
	}
	return judge(request, answer, items)
}

// readEvents reads one message for each item. Berth writes each message's data as one line.
func readEvents(request *request, body io.Reader) []status {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, messageBytesMax)

	var statuses []status
	for len(statuses) < request.Items {
		if !lines.Scan() || lines.Err() != nil {
			return append(statuses, noAnswer)
		}
		if data, isData := bytes.CutPrefix(lines.Bytes(), []byte("data:")); isData {
			statuses = append(statuses, judge(request, data, 1)...)
		}
	}
	return statuses
}

// dial opens a connection that ends with a reset. Otherwise closed streams would use up the ports in TIME_WAIT.
func dial(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: requestTimeout, KeepAlive: -1}
	connection, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return connection, connection.(*net.TCPConn).SetLinger(0)
}
