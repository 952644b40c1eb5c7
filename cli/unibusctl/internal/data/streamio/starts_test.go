package streamio

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// The stream has the messages 1 to 10, on the subjects a, b, a, c, c, a, b, c, a, b, stored at the seconds 1 to 10. Each consumer was made
// at 6.5, and unless it is unread its saved position is 0.
func TestConsumersBeginWhereTheyBegan(t *testing.T) {
	at := func(seconds float64) time.Time { return time.Unix(0, int64(seconds*1e9)).UTC() }
	startTime := func(seconds float64) string {
		return fmt.Sprintf(`"by_start_time","opt_start_time":%q`, at(seconds).Format(time.RFC3339Nano))
	}
	const lastValues = `"last_per_subject","filter_subject":">"`
	for name, c := range map[string]struct {
		policy                      string
		reached                     jsapi.SequencePair
		unacknowledged, redelivered int
		edit                        func(*Consumer, *Stream)
		want                        string // its position, and its pending messages
		isInDoubt                   bool
	}{
		"all":                   {policy: `"all"`, reached: pair(2, 2), unacknowledged: 1, want: "0 []"},
		"new":                   {policy: `"new"`, reached: pair(2, 8), unacknowledged: 1, want: "6 []"},
		"new, repeated":         {policy: `"new"`, reached: pair(9, 7), unacknowledged: 1, redelivered: 1, want: "6 []"},
		"last":                  {policy: `"last"`, reached: pair(2, 7), unacknowledged: 1, want: "5 []"},
		"last, filtered":        {policy: `"last","filter_subject":"b"`, reached: pair(2, 7), unacknowledged: 2, want: "1 []"},
		"sequence":              {policy: `"by_start_sequence","opt_start_seq":4`, reached: pair(1, 4), unacknowledged: 1, want: "3 []"},
		"sequence, ahead":       {policy: `"by_start_sequence","opt_start_seq":40`, want: "39 []"},
		"time":                  {policy: startTime(2.5), reached: pair(1, 3), unacknowledged: 1, want: "2 []"},
		"time, ahead":           {policy: startTime(9.5), reached: pair(1, 7), unacknowledged: 1, want: "6 []"},
		"last values":           {policy: lastValues, reached: pair(1, 2), unacknowledged: 1, want: "6 [2 5 6]"},
		"last values, in a row": {policy: `"last_per_subject","filter_subjects":["a","c"]`, reached: pair(1, 5), unacknowledged: 1, want: "4 []"},
		"last values, only once": {
			policy: lastValues + `,"max_deliver":1`, reached: pair(1, 2), unacknowledged: 1, want: "1 []", isInDoubt: true,
		},
		"a clock is ahead": {
			policy: `"new"`, reached: pair(2, 7), unacknowledged: 2, want: "5 []",
		},
		"restored before": {
			policy: `"new"`, reached: pair(5, 7), unacknowledged: 1, want: "2 []",
			edit: func(_ *Consumer, s *Stream) { s.Created = at(6.4) },
		},
		"a mirror": {
			policy: `"new"`, reached: pair(5, 7), unacknowledged: 1, want: "2 []",
			edit: func(_ *Consumer, s *Stream) { s.Config.Mirror = &jsapi.Origin{} },
		},
		"an older backup": {
			policy: `"new"`, want: "0 []", isInDoubt: true,
			edit: func(c *Consumer, _ *Stream) { c.Created = time.Time{} },
		},
		"an older backup, time": {
			policy: startTime(2.5), want: "2 []",
			edit: func(c *Consumer, _ *Stream) { c.Created = time.Time{} },
		},
	} {
		consumer := Consumer{
			Config:  json.RawMessage(`{"deliver_policy":` + c.policy + `}`),
			Created: at(6.5), Reached: c.reached, Unacknowledged: c.unacknowledged, Redelivered: c.redelivered,
		}
		of := &Stream{Created: at(0)}
		of.Messages = 10
		if c.edit != nil {
			c.edit(&consumer, of)
		}
		search := newStartSearch(consumer, of)
		for i, subject := range "abaccabcab" {
			if search.needsMessages() {
				search.add(snapshot.Message{Subject: string(subject), Seq: uint64(i + 1), Nanos: at(float64(i + 1)).UnixNano()})
			}
		}
		state, doubt := search.deriveState()
		got := fmt.Sprint(state.Delivered.Stream, slices.Sorted(maps.Keys(state.Pending)))
		if got != c.want || (doubt != "") != c.isInDoubt || state.AckFloor.Stream > state.Delivered.Stream {
			t.Errorf("%s: %s (%+v, %q), want %s", name, got, state, doubt, c.want)
		}
	}
}

func pair(consumer, stream uint64) jsapi.SequencePair {
	return jsapi.SequencePair{Consumer: consumer, Stream: stream}
}
