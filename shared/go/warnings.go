package berth

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
)

// warningsMax is the limit on the warnings that a client remembers.
const warningsMax = 64

// warnings logs the gateway's advice about ambiguous conditions, without repeating it for each request.
type warnings struct {
	mutex  sync.Mutex
	logged []string
}

// log takes the body of any answer. The gateway writes warnings last, so most bodies need not be parsed.
func (w *warnings) log(logger *slog.Logger, body []byte) {
	var answer struct{ Warnings []string }
	if !bytes.HasSuffix(bytes.TrimSpace(body), []byte(`"]}`)) || json.Unmarshal(body, &answer) != nil {
		return
	}

	w.mutex.Lock()
	defer w.mutex.Unlock()
	for _, warning := range answer.Warnings {
		if !slices.Contains(w.logged, warning) {
			w.logged = append(w.logged[max(0, len(w.logged)+1-warningsMax):], warning)
			logger.Warn("berth: a condition is ambiguous", "advice", warning)
		}
	}
}
