package streamio

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// testWriter has a stream with three replicas that ends with message 10.
func testWriter(t *testing.T, config string, consumers ...string) *Writer {
	t.Helper()
	w := &Writer{Mark: Mark{"mark", "1"}, Changes: jsapi.Fields{}, mayHaveUploaded: true}
	w.LastSeq = 10
	if err := json.Unmarshal([]byte(`{"name":"S","subjects":["s"],"retention":"limits","num_replicas":3`+config+`}`), &w.Config); err != nil {
		t.Fatal(err)
	}
	for _, c := range consumers {
		w.Consumers = append(w.Consumers, Consumer{Name: "c", Config: json.RawMessage(c), Created: time.Unix(1, 0)})
	}
	return w
}

// A replicated stream begins with one replica that takes no messages, and gets interest retention only when it is opened.
func TestInterimSettings(t *testing.T) {
	for name, c := range map[string]struct {
		config string
		edit   func(*Writer)
		want   string
	}{
		"limits":          {want: "1 limits [$UNIBUS.unused.S] true"},
		"interest":        {config: `,"retention":"interest"`, want: "1 limits [$UNIBUS.unused.S] true"},
		"an early mirror": {`,"retention":"interest"`, func(w *Writer) { w.HasEarlyReader = true }, "1 interest [$UNIBUS.unused.S] true"},
		"a work queue":    {config: `,"retention":"workqueue"`, want: "1 workqueue [$UNIBUS.unused.S] true"},
		"with schedules":  {config: `,"allow_msg_schedules":true`, want: "1 limits [s] true"},
		"one replica":     {config: `,"retention":"interest","num_replicas":1`, want: "1 interest [s] false"},
	} {
		w := testWriter(t, c.config, `{}`)
		if c.edit != nil {
			c.edit(w)
		}
		s := w.finalConfig().With(w.interimSettings())
		if got := fmt.Sprintf("%d %s %s %t", s.Replicas, s.Retention, s.Subjects, w.isMarkedUnfinished(s)); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestOnlyConsumersThatCanExpireAreHeld(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for threshold, want := range map[time.Duration]bool{0: false, time.Second: true, 24 * time.Hour: true, 100 * year: false, math.MaxInt64: false} {
		w := testWriter(t, "", fmt.Sprintf(`{"inactive_threshold":%d}`, threshold))
		if IsHeld(jsapi.ConsumerInfo{Config: w.interimConsumerConfig(w.Consumers[0], true)}) != want || IsHeld(jsapi.ConsumerInfo{Config: w.Consumers[0].Config}) {
			t.Errorf("a consumer with %s: held should be %t", threshold, want)
		}
	}
}

// A delayed job keeps the state that its server has told. Without one it comes at once, and a note says so.
func TestDelayIsKeptOrNamed(t *testing.T) {
	told := jsapi.ConsumerState{Delivered: pair(1, 1), Pending: map[uint64]jsapi.PendingMessage{1: {Sequence: 1, Timestamp: 99}}}
	for wantTimestamp, exact := range map[int64]map[string]jsapi.ConsumerState{99: {"c": told}, 0: nil} {
		w := testWriter(t, `,"retention":"workqueue"`, `{"deliver_policy":"all"}`)
		w.Consumers[0].Reached, w.Consumers[0].Unacknowledged = pair(1, 1), 1
		err := w.PlanConsumerStates(exact, nil)
		isNamed := strings.Contains(fmt.Sprint(w.Notes), "delayed messages come at once")
		if err != nil || w.plannedStates["c"].Pending[1].Timestamp != wantTimestamp || isNamed != (exact == nil) {
			t.Errorf("%+v, %q, %v", w.plannedStates, w.Notes, err)
		}
	}
}

// After a failed upload, only a stream that cannot have taken a message may be deleted.
func TestFailedUploadRemovesOnlyItsOwn(t *testing.T) {
	for name, c := range map[string]struct {
		leader, mark  string
		lastSeq       uint64
		err           error
		isWhole, want bool
	}{
		"only a name":             {err: jsapi.NewError(404, jsapi.CodeStreamNotFound, ""), isWhole: true, want: true},
		"empty":                   {leader: "n1", want: true},
		"a part":                  {leader: "n1", mark: "1", lastSeq: 4, want: true},
		"its node died meanwhile": {err: jsapi.ErrNoResponse, want: true},
		"its node died after it":  {err: jsapi.ErrNoResponse, isWhole: true},
		"without a leader":        {isWhole: true},
		"with a later message":    {leader: "n1", mark: "1", lastSeq: 11, isWhole: true},
		"a program's":             {leader: "n1", lastSeq: 4},
	} {
		var info jsapi.StreamInfo
		info.Cluster.Leader, info.State.LastSeq, info.Config.Metadata = c.leader, c.lastSeq, map[string]string{"mark": c.mark}
		if got := testWriter(t, "").hasOnlyUploadedMessages(info, c.err, c.isWhole); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestWavesKeepTheOrder(t *testing.T) {
	for edges, want := range map[string]string{"": "[[a b c]]", "ab bc": "[[c] [b] [a]]", "ab ba": "[[c] [a b]]", "ab bc cb": "[[b c] [a]]"} {
		got := InWaves([]string{"a", "b", "c"}, func(item, other string) bool { return strings.Contains(edges, item+other) })
		if fmt.Sprint(got) != want {
			t.Errorf("%s: %s, want %s", edges, got, want)
		}
	}
}

func TestStalledUploadIsWorthRepeating(t *testing.T) {
	for description, want := range map[string]bool{
		"restore failed: io: read/write on closed pipe":         true,
		"restore failed: restore for stream 'A > S' is stalled": true,
		"restore failed: message sequence 3 out of order":       false,
	} {
		if got := IsUnreachable(markStallRetryable(&jsapi.Error{Code: 500, Description: description})); got != want {
			t.Errorf("%s: %t", description, got)
		}
	}
}
