// Writes the records that load.py reads.

package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"log"
	"sync"

	"golang.org/x/sys/unix"
)

// A record has the layout of `struct command` in generator.c. It begins with the time at which the request was really
// sent, and not at which it was due, so the records show a generator that falls behind.
type record struct {
	Sent, Ended               float64
	Number, Line              uint32
	Status                    status
	Attempts, UnknownAttempts uint16
	_                         uint16
}

type recorder struct {
	mutex  sync.Mutex
	output *bufio.Writer
}

func newRecorder(output io.Writer) *recorder {
	return &recorder{output: bufio.NewWriterSize(output, 1<<16)}
}

// add writes a record for each item of a request.
func (r *recorder) add(entry record, items int, statuses []status) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	entry.Ended = now()
	for item := range items {
		entry.Status, entry.UnknownAttempts = statuses[min(item, len(statuses)-1)], 0
		if entry.Status.isUnknown() {
			entry.UnknownAttempts = 1
		}
		if err := binary.Write(r.output, binary.NativeEndian, &entry); err != nil {
			log.Fatal(err)
		}
	}
}

func (r *recorder) flush() {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	if err := r.output.Flush(); err != nil {
		log.Fatal(err)
	}
}

// now reads the same clock as Python's time.monotonic.
func now() float64 {
	var time unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &time); err != nil {
		log.Fatal(err)
	}
	return float64(time.Nano()) / 1e9
}
