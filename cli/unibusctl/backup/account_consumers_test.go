package backup

import (
	"encoding/json"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"testing"
	"time"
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
		reached                     sequencePair
		unacknowledged, redelivered int
		edit                        func(*streamConsumer, *savedStream)
		want                        string // its position, and its pending messages
		isInDoubt                   bool
	}{
		"all":                   {policy: `"all"`, reached: sequencePair{2, 2}, unacknowledged: 1, want: "0 []"},
		"new":                   {policy: `"new"`, reached: sequencePair{2, 8}, unacknowledged: 1, want: "6 []"},
		"new, repeated":         {policy: `"new"`, reached: sequencePair{9, 7}, unacknowledged: 1, redelivered: 1, want: "6 []"},
		"last":                  {policy: `"last"`, reached: sequencePair{2, 7}, unacknowledged: 1, want: "5 []"},
		"last, filtered":        {policy: `"last","filter_subject":"b"`, reached: sequencePair{2, 7}, unacknowledged: 2, want: "1 []"},
		"sequence":              {policy: `"by_start_sequence","opt_start_seq":4`, reached: sequencePair{1, 4}, unacknowledged: 1, want: "3 []"},
		"sequence, ahead":       {policy: `"by_start_sequence","opt_start_seq":40`, want: "39 []"},
		"time":                  {policy: startTime(2.5), reached: sequencePair{1, 3}, unacknowledged: 1, want: "2 []"},
		"time, ahead":           {policy: startTime(9.5), reached: sequencePair{1, 7}, unacknowledged: 1, want: "6 []"},
		"last values":           {policy: lastValues, reached: sequencePair{1, 2}, unacknowledged: 1, want: "6 [2 5 6]"},
		"last values, in a row": {policy: `"last_per_subject","filter_subjects":["a","c"]`, reached: sequencePair{1, 5}, unacknowledged: 1, want: "4 []"},
		"last values, only once": {
			policy: lastValues + `,"max_deliver":1`, reached: sequencePair{1, 2}, unacknowledged: 1, want: "1 []", isInDoubt: true,
		},
		"a clock is ahead": {
			policy: `"new"`, reached: sequencePair{2, 7}, unacknowledged: 2, want: "5 []",
		},
		"restored before": {
			policy: `"new"`, reached: sequencePair{5, 7}, unacknowledged: 1, want: "2 []",
			edit: func(_ *streamConsumer, s *savedStream) { s.Created = at(6.4) },
		},
		"a mirror": {
			policy: `"new"`, reached: sequencePair{5, 7}, unacknowledged: 1, want: "2 []",
			edit: func(_ *streamConsumer, s *savedStream) { s.settings.Mirror = &mirrorOrigin{} },
		},
		"an older backup": {
			policy: `"new"`, want: "0 []", isInDoubt: true,
			edit: func(c *streamConsumer, _ *savedStream) { c.Created = time.Time{} },
		},
		"an older backup, time": {
			policy: startTime(2.5), want: "2 []",
			edit: func(c *streamConsumer, _ *savedStream) { c.Created = time.Time{} },
		},
	} {
		consumer := streamConsumer{
			Config:  json.RawMessage(`{"deliver_policy":` + c.policy + `}`),
			Created: at(6.5), Reached: c.reached, Unacknowledged: c.unacknowledged, Redelivered: c.redelivered,
		}
		of := &savedStream{Created: at(0)}
		of.Messages = 10
		if c.edit != nil {
			c.edit(&consumer, of)
		}
		search := newStartSearch(consumer, of)
		for i, subject := range "abaccabcab" {
			if search.needsMessages() {
				search.add(entry{name: string(subject), seq: uint64(i + 1), nanos: at(float64(i + 1)).UnixNano()})
			}
		}
		state, doubt := search.state()
		got := fmt.Sprint(state.Delivered.Stream, slices.Sorted(maps.Keys(state.Pending)))
		if got != c.want || (doubt != "") != c.isInDoubt || state.AckFloor.Stream > state.Delivered.Stream {
			t.Errorf("%s: %s (%+v, %q), want %s", name, got, state, doubt, c.want)
		}
	}
}

// A message that is read back may differ from the backup's only as a restore changes it.
func TestOnlyKnownChangesPassForRestored(t *testing.T) {
	const sourced = "NATS/1.0\r\nNats-TTL: 1s\r\nNats-Stream-Source: A 1 > > a id\r\n\r\n"
	want := entry{name: "a", seq: 1, nanos: 1, header: []byte(sourced), data: []byte("x")}
	with := func(edit func(*entry)) entry {
		e := want
		edit(&e)
		return e
	}
	for _, e := range []entry{want, withPastTTL(want), withoutSource(want), withoutSourceIdentity(want, anyOrigin)} {
		if !isRestoredAs(want, e) {
			t.Errorf("%q is refused", e.header)
		}
	}
	for _, e := range []entry{
		with(func(e *entry) { e.name = "b" }), with(func(e *entry) { e.seq++ }), with(func(e *entry) { e.nanos++ }),
		with(func(e *entry) { e.data = nil }), with(func(e *entry) { e.header = nil }),
	} {
		wanted := checksum{seed: maphash.MakeSeed()}
		got := wanted
		wanted.add(want)
		got.add(e)
		if isRestoredAs(want, e) || got.sum == wanted.sum {
			t.Errorf("%+v is accepted", e)
		}
	}
}
