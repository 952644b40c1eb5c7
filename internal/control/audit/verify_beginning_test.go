package audit

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// A log that was recreated empty fails verification like one that was cut off, but says what happened.
func TestMissingBeginningIsExplained(t *testing.T) {
	recreatedAt := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, c := range []struct {
		firstSeq, bytes uint64
		want            string
	}{
		{1, 10, "[]"},
		{7, 90, "[]"},
		{7, 10, "somebody removed the oldest messages"},
		{uint64(recreatedAt.UnixMilli()), 10, "recreated empty at 2027-01-02T03:04:05Z"},
	} {
		v := newVerifier(mainStream, c.firstSeq, nil)
		v.checkBeginning(&jetstream.StreamInfo{
			Config: jetstream.StreamConfig{MaxBytes: 100}, State: jetstream.StreamState{FirstSeq: c.firstSeq, Bytes: c.bytes},
		})
		if got := fmt.Sprint(v.finish().Findings); !strings.Contains(got, c.want) {
			t.Errorf("from sequence %d with %d bytes: got %s, want %q", c.firstSeq, c.bytes, got, c.want)
		}
	}
}
