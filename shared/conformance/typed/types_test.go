package kinds

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"berth.invalid/berth"
	"berth.invalid/berth/berthtest"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestGeneratedTypesRunCommands(t *testing.T) {
	client, ctx := berthtest.Start(t, "kinds").Client, t.Context()
	odd := None(client, "a")
	// The schema refuses null for the slices and the map that are nil here.
	body := NoneDraw{Shape: NoneDrawShape{Path: &NoneDrawShapePath{}}, Tags: berth.List[berth.List[string]]{nil}, Either: []byte("1")}
	drawn := must(odd.Draw(ctx, body))
	if shape := drawn.State.Drawing.Shape; shape.Path == nil || shape.Circle != nil || drawn.State.Drawing.Colour != nil {
		t.Errorf("the state is %+v", drawn.State.Drawing)
	}
	must(odd.List(ctx, nil, berth.IfVersion(drawn.Tag)))
	must(odd.Get_(ctx))
	for event, err := range odd.History(ctx) {
		if data := must(DecodeNoneEvent(must(event, err))); (data.Drawn != nil) != (event.Version == 1) || data.Unknown_ != nil {
			t.Errorf("event %d is %+v", event.Version, data)
		}
	}

	var rejected *berth.Rejected
	if _, err := Tally(client, "a").Add(ctx, TallyAdd{By: -1}); !errors.As(err, &rejected) || rejected.Reason != TallyRejectionNegative {
		t.Errorf("a negative tally gives %v", err)
	}
	_, noForm := odd.Draw(ctx, NoneDraw{})
	_, otherOption := odd.Get(ctx, berth.IfExists())
	if !errors.Is(noForm, berth.ErrInvalid) || !errors.Is(otherOption, berth.ErrInvalid) {
		t.Errorf("mistakes give %v and %v", noForm, otherOption)
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := odd.Get_(ended); !errors.Is(err, context.Canceled) || errors.As(err, new(*berth.UnknownOutcome)) {
		t.Errorf("a command that was never sent gives %v", err)
	}

	must(Org(client, "acme").Rename(ctx, OrgRename{Name: "Acme"}))
	created := must(CreateOrgIssue(client, "acme/").Edit(ctx, OrgIssueEdit{Title: "Login"}))
	var titles []string
	for match, err := range QueryOrgIssue(ctx, client, berth.Query{Where: []berth.Condition{berth.Where("@tenant", "eq", "acme")}}) {
		titles = append(titles, must(match, err).State.Title+" "+match.ID)
	}
	if len(titles) != 1 || titles[0] != "Login "+created.ID {
		t.Errorf("the query finds %v", titles)
	}
}

func TestAFieldIsLeftOutOrNullOrSet(t *testing.T) {
	for wanted, memo := range map[string]**string{"": nil, "null": berth.Null[string](), `"a"`: berth.Some("a")} {
		var members map[string]json.RawMessage
		body := must(json.Marshal(NoneDraw{Shape: NoneDrawShape{Path: &NoneDrawShapePath{}}, Memo: memo}))
		if err := json.Unmarshal(body, &members); err != nil || string(members["memo"]) != wanted {
			t.Errorf("%s should have the memo %q", body, wanted)
		}
	}
}

func TestTimesCompareAsInstants(t *testing.T) {
	client, ctx := berthtest.Start(t, "kinds").Client, t.Context()
	due := time.Date(2030, 1, 1, 12, 0, 0, 0, time.FixedZone("", 9*3600))
	type dated struct {
		Due *time.Time `json:"due"`
	}
	must(client.Entity("task", "a").Execute(ctx, "plan", map[string]any{"due": due}))
	must(client.Entity("task", "b").Execute(ctx, "plan", struct{ dated }{dated{&due}}))
	must(Task(client, "c").Plan(ctx, TaskPlan{Due: berth.TimeText(due)}))
	later := due.UTC().Add(time.Millisecond)
	for _, where := range []berth.Condition{berth.Where("due", "lt", later), berth.Where("due", "in", []time.Time{due.UTC()})} {
		var ids []string
		for match, err := range QueryTask(ctx, client, berth.Query{Where: []berth.Condition{where}}) {
			ids = append(ids, must(match, err).ID)
		}
		if strings.Join(ids, "") != "abc" {
			t.Errorf("%v finds %v", where, ids)
		}
	}
}

func TestUnknownValuesAreKept(t *testing.T) {
	var state NoneState
	text := `{"drawing":{"shape":{"is":"star","rays":5},"colour":"blue","new":1}}`
	if err := json.Unmarshal([]byte(text), &state); err != nil || *state.Drawing.Colour != "blue" {
		t.Fatalf("%s gives %v", text, err)
	}
	if written := string(must(json.Marshal(state.Drawing.Shape))); written != `{"is":"star","rays":5}` {
		t.Errorf("the unknown form became %s", written)
	}
	if data := must(DecodeTallyEvent(berth.Event{Kind: "tally", Type: "new", Data: []byte("1")})); data.Added != nil {
		t.Errorf("an unknown event is %+v", data)
	}
}
