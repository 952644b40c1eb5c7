package recorder

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// An empty page reports expired messages only if the room is empty, and has had messages that the reader has not seen.
func TestExpiredTo(t *testing.T) {
	for name, c := range map[string]struct{ stored, last, createdAt, first, want uint64 }{
		"all have expired":          {last: 5, first: 2, want: 5},
		"only the last is unread":   {last: 5, first: 5, want: 5},
		"the reader has seen all":   {last: 5, first: 6},
		"a new room":                {first: 1},
		"a message is stored":       {stored: 1, last: 5, first: 2},
		"recreated empty":           {last: 999, createdAt: 1000, first: 2},
		"recreated, and used since": {last: 1000, createdAt: 1000, first: 2, want: 1000},
	} {
		info := &jetstream.StreamInfo{
			Config: jetstream.StreamConfig{FirstSeq: c.createdAt}, State: jetstream.StreamState{Msgs: c.stored, LastSeq: c.last},
		}
		if got := expiredTo(info, c.first); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
