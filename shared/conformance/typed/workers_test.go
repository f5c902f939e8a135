package kinds

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"berth.invalid/berth"
	"berth.invalid/berth/berthtest"
)

func TestACommitCountsOrIsLogged(t *testing.T) {
	server := berthtest.Start(t, "kinds")
	for round, closesClient := range []bool{false, true} {
		var log strings.Builder
		client := must(berth.NewClient(berth.Config{URLs: []string{server.URL}, Logger: slog.New(slog.NewTextHandler(&log, nil))}))
		must(client.Entity("tally", "a").Execute(t.Context(), "add", TallyAdd{By: 1}))

		ctx, stop := context.WithCancel(t.Context())
		for page, err := range client.Consume(ctx, berth.Group{Name: "g", Filter: berth.Filter{From: "start"}}) {
			if version := must(page, err).Events[0].Version; int(version) != round+1 {
				t.Error("a finished page has come again", version)
			}
			if stop(); closesClient {
				client.Close()
			}
			page.Commit()
			break
		}
		stop()

		if strings.Contains(log.String(), "too late") != closesClient {
			t.Error("only the commit after Close is too late", round, log.String())
		}
	}
}
