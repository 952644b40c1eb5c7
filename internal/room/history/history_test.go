package history

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// The recorder does not write into a stream whose settings could lose, change or hide
// messages. If only the limits differ, it corrects them.
func TestVerify(t *testing.T) {
	want := Stream("ops", bus.Retention{MaxMessages: 5, MaxAgeSeconds: 3600}, stream.NewestLevel)
	if want.MaxBytes != bus.DefaultRoomBytes || want.MaxMsgs != 5 || want.MaxAge != time.Hour || want.Name != "ROOM_ops" {
		t.Errorf("definition %+v", want)
	}
	limits := want
	limits.MaxMsgs, limits.MaxBytes, limits.MaxAge = 1, 1, 1
	if err := Verify(limits, want); err != nil {
		t.Errorf("other limits: %v", err)
	}
	for name, edit := range map[string]func(*jetstream.StreamConfig){
		"replicas":  func(c *jetstream.StreamConfig) { c.Replicas = 1 },
		"memory":    func(c *jetstream.StreamConfig) { c.Storage = jetstream.MemoryStorage },
		"subjects":  func(c *jetstream.StreamConfig) { c.Subjects = []string{"room.ops.>"} },
		"republish": func(c *jetstream.StreamConfig) { c.RePublish = nil },
		"destination": func(c *jetstream.StreamConfig) {
			c.RePublish = &jetstream.RePublish{Source: "store.ops.>", Destination: "room.ops.>"}
		},
		"no erasing":  func(c *jetstream.StreamConfig) { c.DenyDelete = true },
		"purge":       func(c *jetstream.StreamConfig) { c.DenyPurge = false },
		"rollup":      func(c *jetstream.StreamConfig) { c.AllowRollup = true },
		"ttl":         func(c *jetstream.StreamConfig) { c.AllowMsgTTL = true },
		"counter":     func(c *jetstream.StreamConfig) { c.AllowMsgCounter = true },
		"schedules":   func(c *jetstream.StreamConfig) { c.AllowMsgSchedules = true },
		"batches":     func(c *jetstream.StreamConfig) { c.AllowAtomicPublish = true },
		"fast":        func(c *jetstream.StreamConfig) { c.AllowBatchPublish = true },
		"no ack":      func(c *jetstream.StreamConfig) { c.NoAck = true },
		"window":      func(c *jetstream.StreamConfig) { c.Duplicates = time.Second },
		"new":         func(c *jetstream.StreamConfig) { c.Discard = jetstream.DiscardNew },
		"queue":       func(c *jetstream.StreamConfig) { c.Retention = jetstream.WorkQueuePolicy },
		"per subject": func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 1 },
		"sealed":      func(c *jetstream.StreamConfig) { c.Sealed = true },
		"mirror":      func(c *jetstream.StreamConfig) { c.Mirror = &jetstream.StreamSource{Name: "x"} },
		"sources":     func(c *jetstream.StreamConfig) { c.Sources = []*jetstream.StreamSource{{Name: "x"}} },
		"transform":   func(c *jetstream.StreamConfig) { c.SubjectTransform = &jetstream.SubjectTransformConfig{} },
		"async":       func(c *jetstream.StreamConfig) { c.PersistMode = jetstream.AsyncPersistMode },
	} {
		got := want
		edit(&got)
		if err := Verify(got, want); bus.CodeOf(err) != bus.Conflict {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Only a room that is new to the cluster gets a stream, because an empty one would hide the loss of an earlier stream.
func TestMayCreateStream(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	made := func(ago time.Duration, begun bool) bus.Room { return bus.Room{CreatedAt: now.Add(-ago), Begun: begun} }
	for name, c := range map[string]struct {
		room     bus.Room
		known    time.Time
		recorded bool
		want     bool
	}{
		"created a moment ago":         {made(5*time.Second, false), now.Add(-5 * time.Second), false, true},
		"created by a faster clock":    {made(0, false), now.Add(time.Second), false, true},
		"created, recorded and lost":   {made(5*time.Second, false), now.Add(-5 * time.Second), true, false},
		"created with a stream, lost":  {made(5*time.Second, true), now.Add(-4 * time.Second), false, false},
		"restored without its stream":  {made(time.Hour, true), now.Add(-5 * time.Second), false, true},
		"restored without it long ago": {made(2*time.Hour, true), now.Add(-time.Hour), false, false},
		"created long ago":             {made(time.Hour, false), now.Add(-time.Hour), false, false},
	} {
		if got := mayCreateStream(c.room, c.known, now, c.recorded); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// A lack of space is a Conflict, because waiting does not help. A missing quorum or
// node is Unavailable.
func TestWrapStreamError(t *testing.T) {
	for _, code := range []jetstream.ErrorCode{10002, 10023, 10026, 10047} {
		if err := wrapStreamError("ops", &jetstream.APIError{ErrorCode: code}); bus.CodeOf(err) != bus.Conflict {
			t.Errorf("%d: %v", code, err)
		}
	}
	for _, err := range []error{&jetstream.APIError{ErrorCode: 10005}, &jetstream.APIError{ErrorCode: 10008}, errors.New("timeout")} {
		if err := wrapStreamError("ops", err); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("%v", err)
		}
	}
}

// A service that has not seen a room become a job room must not let its stream drop messages again.
func TestJobRoomStreamKeepsItsLimits(t *testing.T) {
	jobs := Stream("ops", bus.Retention{Jobs: true, MaxBytes: 8 << 20}, stream.NewestLevel)
	former := Stream("ops", bus.Retention{MaxBytes: 1 << 20, MaxMessages: 5, MaxAgeSeconds: 3600}, stream.NewestLevel)
	if got := adjustToKeepMessages(former, jobs); !reflect.DeepEqual(got, jobs) || Verify(jobs, former) != nil {
		t.Errorf("the stream becomes %+v", got)
	}
	if got := adjustToKeepMessages(former, former); !reflect.DeepEqual(got, former) {
		t.Errorf("an ordinary stream becomes %+v", got)
	}
}
