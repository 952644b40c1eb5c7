package history

import (
	"reflect"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// Only a limit by which followers drop messages, and which rises or ends, has to wait for all nodes.
func TestWhichLimitsAreRaised(t *testing.T) {
	const mib = 1 << 20
	type keep = bus.Retention
	for name, c := range map[string]struct {
		was, next, want keep
		isRaised        bool
	}{
		"unchanged":          {keep{MaxMessages: 5}, keep{MaxMessages: 5}, keep{MaxMessages: 5}, false},
		"lowered":            {keep{MaxMessages: 5}, keep{MaxMessages: 2, MaxAgeSeconds: 600}, keep{MaxMessages: 5}, false},
		"more messages":      {keep{MaxMessages: 5}, keep{MaxMessages: 9}, keep{MaxMessages: 9}, true},
		"no age any more":    {keep{MaxAgeSeconds: 600}, keep{}, keep{}, true},
		"one up, one down":   {keep{MaxBytes: mib, MaxMessages: 5}, keep{MaxBytes: 2 * mib, MaxMessages: 2}, keep{MaxBytes: 2 * mib, MaxMessages: 5}, true},
		"becomes a job room": {keep{MaxMessages: 5}, keep{Jobs: true}, keep{}, true},
		"a larger job room":  {keep{Jobs: true, MaxBytes: mib}, keep{Jobs: true, MaxBytes: 2 * mib}, keep{Jobs: true, MaxBytes: mib}, false},
	} {
		config := func(r keep) jetstream.StreamConfig { return Stream("ops", r, stream.NewestLevel) }
		got, isRaised := withHigherLimits(config(c.was), config(c.next))
		if !reflect.DeepEqual(got, config(c.want)) || isRaised != c.isRaised {
			t.Errorf("%s: raised %v to %+v", name, isRaised, got)
		}
	}
}
