package streamio

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/internal/jsapi"
)

// Many messages go to a closed pair of replicas. If they cannot, and that makes them slow, the operator is told.
func TestManyMessagesGoToAPair(t *testing.T) {
	for name, c := range map[string]struct {
		config string
		edit   func(*Writer)
		want   string
		isTold bool
	}{
		"three replicas":  {want: "2 limits [$UNIBUS.unused.S] map[mark:1 unibus.uploader:]"},
		"one replica":     {config: `,"num_replicas":1,"retention":"interest"`, want: "2 limits [$UNIBUS.unused.S] map[mark:1 unibus.uploader:]"},
		"few messages":    {edit: func(w *Writer) { w.Messages-- }, want: "1 limits [$UNIBUS.unused.S] map[mark:1]"},
		"in memory":       {config: `,"storage":"memory"`, want: "1 limits [$UNIBUS.unused.S] map[mark:1]"},
		"never synced":    {config: `,"num_replicas":1,"persist_mode":"async"`, want: "1 limits [s] map[]"},
		"without rights":  {edit: func(w *Writer) { w.rights = rights{} }, want: "3 limits [s] map[]"},
		"an early reader": {edit: func(w *Writer) { w.HasEarlyReader = true }, want: "1 limits [$UNIBUS.unused.S] map[mark:1]", isTold: true},
		"no room":         {`,"num_replicas":1`, func(w *Writer) { w.WhyAlone = AloneForRoom }, "1 limits [s] map[]", true},
	} {
		w := testWriter(t, c.config)
		w.Messages = 2000
		isTold := false
		w.Log = func(string) { isTold = true }
		if c.edit != nil {
			c.edit(w)
		}
		w.isPair = w.choosePair()
		s := w.own().With(w.interimSettings())
		if got := fmt.Sprintf("%d %s %s %s", s.Replicas, s.Retention, s.Subjects, s.Metadata); got != c.want || isTold != c.isTold {
			t.Errorf("%s: %s, told: %t", name, got, isTold)
		}
	}
}

func TestPairsShareTheSpareDisk(t *testing.T) {
	s := Stream{Bytes: 30}
	s.Messages = 2000
	spare := SpareDisk{Limit: 100, Needed: 50}
	if got := fmt.Sprint(spare.TakePair(s, 1), spare.TakePair(s, 1), spare.TakePair(s, 3)); got != "true false true" {
		t.Error(got)
	}
}

func TestShortFollowerIsNotKept(t *testing.T) {
	for config, isKept := range map[string]bool{``: false, `,"max_msgs_per_subject":1`: false, `,"max_age":5`: true} {
		uploader := jsapi.StreamInfo{Config: testWriter(t, config).Config, State: jsapi.StreamState{Messages: 10}}
		follower := uploader
		follower.State.Messages--
		if err := checkHandedOver(uploader, follower); (err == nil) != isKept || checkHandedOver(uploader, uploader) != nil {
			t.Errorf("%s: %v", config, err)
		}
	}
}

func TestWaitLastsWhileReplicasGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := WaitWhileGrowing(t.Context(), func() (int64, error) { return int64(min(time.Since(began), time.Hour)), errCopyStalled })
		if took := time.Since(began); err == nil || took != 65*time.Minute {
			t.Errorf("after %s: %v", took, err)
		}
	})
}

// A stream without a leader may be replaced only if it is the rest of an upload.
func TestAbandonedPair(t *testing.T) {
	const uploading = `,"metadata":{"unibus.uploader":""}`
	for name, c := range map[string]struct {
		config, leader string
		lastSeq        uint64
		want           bool
	}{
		"abandoned":              {config: uploading, want: true},
		"still uploading":        {config: uploading, leader: "n1"},
		"whole, and electing":    {config: `,"metadata":{"unibus.uploader":"n1"}`},
		"a program's":            {},
		"a mirror with messages": {config: uploading + `,"mirror":{"name":"A"}`, lastSeq: 1},
	} {
		info := jsapi.StreamInfo{Config: testWriter(t, c.config).Config, Cluster: jsapi.Cluster{Leader: c.leader}, State: jsapi.StreamState{LastSeq: c.lastSeq}}
		if got := IsAbandonedPair(info); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
