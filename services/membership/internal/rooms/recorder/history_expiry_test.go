package recorder

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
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

// Readers may pass over a page's gaps without a report only if a restore or a deletion explains every one.
func TestOnlySkips(t *testing.T) {
	const resumeSeq = 1 << 50
	for name, c := range map[string]struct {
		first  uint64
		stored []uint64
		hidden bus.Sequences
		want   bool
	}{
		"across the skip":          {4, []uint64{4, 5, resumeSeq}, "", true},
		"from inside it":           {9, []uint64{resumeSeq}, "", true},
		"with deletions around it": {4, []uint64{4, resumeSeq + 1}, "5 8 1125899906842624", true},
		"one before it is gone":    {4, []uint64{5, resumeSeq}, "", false},
		"one after it is gone":     {6, []uint64{resumeSeq + 1}, "", false},
		"before it":                {4, []uint64{4, 5}, "", false},
		"no messages":              {6, nil, "", false},
	} {
		page := Page{Skipped: bus.SequenceRange(6, resumeSeq-1)}
		for _, seq := range c.stored {
			page.Messages = append(page.Messages, bus.StoredMessage{Seq: seq})
		}
		if got := onlySkips(page, c.first, c.hidden); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
