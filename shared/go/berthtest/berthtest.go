// Package berthtest starts "berth --fixture" for tests: a cluster with one node, temporary data and free ports.
package berthtest

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"berth.invalid/berth"
)

// patience is longer than the program takes to start, to wait for timers, and to stop.
const patience = 2 * time.Minute

// Server is a running cluster.
type Server struct {
	URL      string `json:"url"`
	AdminURL string `json:"adminUrl"`
	Client   *berth.Client

	t testing.TB
}

// Start starts a cluster that stops when the test or its process ends. It serves the kinds in TypeScript from the folder kinds, or
// the program's own if that is empty. The program is "berth", or what the variable BERTHTEST_PROGRAM names, and gets args too.
func Start(t testing.TB, kinds string, args ...string) *Server {
	t.Helper()
	if kinds != "" {
		args = append([]string{"--kinds", kinds}, args...)
	}
	command := exec.Command(cmp.Or(os.Getenv("BERTHTEST_PROGRAM"), "berth"), append([]string{"--fixture"}, args...)...)
	var log bytes.Buffer
	command.Stderr, command.WaitDelay = &log, time.Second
	input, inputErr := command.StdinPipe()
	output, err := command.StdoutPipe()
	if err = cmp.Or(inputErr, err, command.Start()); err != nil {
		t.Fatalf("berthtest: %v; put berth on the PATH, or set BERTHTEST_PROGRAM", err)
	}
	kill := func() { _ = command.Process.Kill() }
	t.Cleanup(func() {
		input.Close()
		defer time.AfterFunc(patience, kill).Stop()
		if err := command.Wait(); err != nil {
			t.Errorf("berthtest: the cluster has ended with %v", err)
		}
		t.Logf("berthtest: the cluster's log:\n%s", &log)
	})
	defer time.AfterFunc(patience, kill).Stop()
	server := &Server{t: t}
	// A program with kinds in Rust may print lines of its own.
	for lines := bufio.NewScanner(output); server.URL == "" && lines.Scan(); {
		if strings.HasPrefix(lines.Text(), `{"url":`) {
			_ = json.Unmarshal(lines.Bytes(), server)
		}
	}
	go func() { _, _ = io.Copy(io.Discard, output) }()
	if server.Client, err = berth.NewClient(berth.Config{URLs: []string{server.URL}}); err != nil {
		t.Fatal("berthtest: the cluster has not become ready")
	}
	t.Cleanup(func() { server.Client.Close() })
	return server
}

// Advance moves the clock forward, waits for the timers that are due, and returns the new time.
func (s *Server) Advance(step time.Duration) time.Time {
	s.t.Helper()
	body := fmt.Sprintf(`{"advanceMillis":%d}`, step.Milliseconds())
	// It is never retried, because a second step would move the clock again.
	response, err := (&http.Client{Timeout: patience}).Post(s.AdminURL+"/v1/clock", "application/json", strings.NewReader(body))
	if err != nil {
		s.t.Fatalf("berthtest: cannot advance the clock by %v: %v", step, err)
	}
	defer response.Body.Close()
	var answer struct {
		NowMillis int64
		Detail    string
	}
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil || response.StatusCode != http.StatusOK {
		s.t.Fatalf("berthtest: cannot advance the clock by %v: %s %s", step, response.Status, answer.Detail)
	}
	return time.UnixMilli(answer.NowMillis)
}
