// Turns the answers of all protocols into the statuses of outcomes.py.

package main

import (
	"bytes"
	"log"
	"regexp"
	"slices"
)

type status uint16

const (
	noAnswer    status = 0
	notSent     status = 1
	served      status = 200
	bodyTooLate status = 408
	inProgress  status = 409
	refused     status = 429
	unexpected  status = 500
	unavailable status = 503
	timedOut    status = 504
)

// The error codes that load can explain.
var statusByCode = map[string]status{
	"request-timeout": bodyTooLate,
	"in-progress":     inProgress,
	"overloaded":      refused,
	"unavailable":     unavailable,
	"unknown-outcome": timedOut,
}

var errorCode = regexp.MustCompile(`"code":"([a-z-]+)"`)

func (s status) isUnknown() bool {
	return s == noAnswer || s == inProgress || s == timedOut
}

// judge returns the statuses of the items in an answer. It only searches the text, because parsing would cost about as
// much as the gateway's own work. So no state may have a member "code".
func judge(request *request, answer []byte, items int) []status {
	var statuses []status
	for _, match := range errorCode.FindAllSubmatch(answer, items) {
		statuses = append(statuses, judgeCode(request, string(match[1]), answer))
	}

	others := items - len(statuses)
	switch {
	case others == 0:
		return statuses
	case request.IsStream && bytes.Contains(answer, []byte(`"stale":true`)):
		return append(statuses, unavailable)
	case request.Success != "" && bytes.Count(answer, []byte(request.Success)) >= others:
		return append(statuses, slices.Repeat([]status{served}, others)...)
	default:
		return append(statuses, complain(request, answer))
	}
}

func judgeCode(request *request, code string, answer []byte) status {
	if request.MayBeMissing && (code == "not-found" || code == "deleted") {
		return served
	}
	if known, isKnown := statusByCode[code]; isKnown {
		return known
	}
	return complain(request, answer)
}

// complain prints the first unexpected answer to each line of the requests.
func complain(request *request, answer []byte) status {
	request.complaint.Do(func() {
		log.Printf("unexpected answer to %s %s %.100s: %.500s", request.Method, request.Path.fill(), request.Body.fill(), answer)
	})
	return unexpected
}
