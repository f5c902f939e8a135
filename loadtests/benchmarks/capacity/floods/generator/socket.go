// Sends requests, watches and joins over WebSockets, as shared/manual/reference/socket.md describes.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/coder/websocket"
)

// The gateway puts these members first, so a large message need not be parsed.
var firstMember = regexp.MustCompile(`^\{"(id|mark)":([0-9]+)`)

type socketClient struct {
	url    string
	lastID atomic.Int64
	slots  [sharedConnections]struct {
		sync.Mutex
		socket *socket
	}
}

func newSocketClient(address string) *socketClient {
	return &socketClient{url: "ws://" + address + "/v1/socket"}
}

func (c *socketClient) send(ctx context.Context, request *request, sent func()) []status {
	socket, err := c.choose(ctx)
	if err != nil {
		return []status{notSent}
	}

	id, answers := strconv.FormatInt(c.lastID.Add(1), 10), make(chan []byte, 1)
	socket.waiting.Store(id, answers)
	defer socket.waiting.Delete(id)

	members := request.Body.fill()[len("{"):]
	if socket.connection.Write(ctx, websocket.MessageText, fmt.Appendf(nil, `{"id":%s,%s`, id, members)) != nil {
		return []status{notSent}
	}
	sent()
	if request.IsStream {
		defer socket.tell(`{"id":` + id + `,"cancel":true}`)
	}

	select {
	case answer := <-answers:
		return judge(request, answer, 1)
	case <-socket.closed:
	case <-ctx.Done():
	}
	return []status{noAnswer}
}

// choose returns a random socket, and opens it if necessary.
func (c *socketClient) choose(ctx context.Context) (*socket, error) {
	slot := &c.slots[rand.N(sharedConnections)]
	slot.Lock()
	defer slot.Unlock()

	var err error
	if slot.socket == nil || slot.socket.isClosed() {
		slot.socket, err = openSocket(ctx, c.url)
	}
	return slot.socket, err
}

type socket struct {
	connection *websocket.Conn
	waiting    sync.Map // for each id, a channel that takes its first message
	closed     chan struct{}
}

func openSocket(ctx context.Context, url string) (*socket, error) {
	connection, _, err := websocket.Dial(ctx, url, &websocket.DialOptions{Subprotocols: []string{"berth.1"}})
	if err != nil {
		return nil, err
	}
	connection.SetReadLimit(messageBytesMax)

	opened := &socket{connection: connection, closed: make(chan struct{})}
	opened.tell(`{"auth":null}`)
	go opened.receive()
	return opened, nil
}

func (s *socket) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}

// tell sends a message whose answer nobody waits for.
func (s *socket) tell(message string) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()

	if s.connection.Write(ctx, websocket.MessageText, []byte(message)) != nil {
		s.connection.CloseNow()
	}
}

func (s *socket) receive() {
	defer close(s.closed)
	defer s.connection.CloseNow()

	for {
		_, message, err := s.connection.Read(context.Background())
		if err != nil {
			return
		}
		match := firstMember.FindSubmatch(message)
		if match == nil {
			continue
		}

		name, number := string(match[1]), string(match[2])
		if name == "mark" {
			go s.tell(`{"read":` + number + `}`)
		} else if answers, isAwaited := s.waiting.LoadAndDelete(number); isAwaited {
			answers.(chan []byte) <- message
		}
	}
}
