package streamio

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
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
		"an early reader": {edit: func(w *Writer) { w.HasEarlyReader = true }, want: "1 limits [$UNIBUS.unused.S] map[mark:1]", isTold: true},
		"no room":         {`,"num_replicas":1`, func(w *Writer) { w.SingleReplicaReason = NoSpaceForPair }, "1 limits [s] map[]", true},
	} {
		w := testWriter(t, c.config)
		w.Messages = 2000
		isTold := false
		w.Log = func(string) { isTold = true }
		if c.edit != nil {
			c.edit(w)
		}
		w.isPairUpload = w.shouldUploadToPair()
		s := w.finalConfig().With(w.interimSettings())
		if got := fmt.Sprintf("%d %s %s %s", s.Replicas, s.Retention, s.Subjects, s.Metadata); got != c.want || isTold != c.isTold {
			t.Errorf("%s: %s, told: %t", name, got, isTold)
		}
	}
}

func TestPairsShareTheSpareDisk(t *testing.T) {
	s := Stream{
		Bytes:    30,
		Messages: 2000,
	}
	spare := SpareDisk{Limit: 100, Needed: 50}
	if got := fmt.Sprint(spare.ReservePair(s, 1), spare.ReservePair(s, 1), spare.ReservePair(s, 3)); got != "true false true" {
		t.Error(got)
	}
}

// A follower may lack only what a setting can have removed. Message n of 10 was stored 10-n hours ago, on the subject s.0 or s.1.
func TestShortFollowerIsNotKept(t *testing.T) {
	const (
		aging     = `,"max_age":27000000000000` // 7.5 hours
		sourcing  = `,"sources":[{"name":"A"}]`
		workQueue = `,"retention":"workqueue"`
	)
	headers := map[uint64]string{5: ttlHeader + " 60", 6: ttlHeader + " 24h", 7: scheduleHeader + " @hourly"}
	for name, c := range map[string]struct {
		config      string
		lacks       []uint64
		added, lost uint64
		took        time.Duration
	}{
		"whole":                  {},
		"plain":                  {lacks: []uint64{1, 5, 7}, lost: 3},
		"expired":                {config: aging, lacks: []uint64{1, 2}},
		"not yet expired":        {config: aging, lacks: []uint64{1, 2, 3}, lost: 1},
		"expired meanwhile":      {config: aging, lacks: []uint64{1, 2, 3}, took: time.Hour},
		"hidden by expired ones": {config: aging, lacks: []uint64{9}, lost: 1},
		"TTLs":                   {config: `,"allow_msg_ttl":true`, lacks: []uint64{5, 6}, lost: 1},
		"schedules":              {config: `,"allow_msg_schedules":true`, lacks: []uint64{7, 8}, lost: 1},
		"interest":               {config: `,"retention":"interest"`, lacks: []uint64{2}, lost: 1},
		"finished jobs":          {config: workQueue, lacks: []uint64{2, 4}},
		"waiting jobs":           {config: workQueue, lacks: []uint64{3, 6}, lost: 2},
		"hidden by new ones":     {config: sourcing, lacks: []uint64{1}, added: 5, lost: 1},
		"pushed out":             {config: sourcing + `,"max_msgs":10`, lacks: []uint64{1, 2, 8}, added: 3, lost: 1},
		"nothing pushes":         {config: sourcing + `,"max_msgs":10,"allow_rollup_hdrs":true`, lacks: []uint64{1}, lost: 1},
		"replaced":               {config: sourcing + `,"max_msgs_per_subject":5`, lacks: []uint64{2, 4}, added: 1, lost: 1},
		"rolled up":              {config: sourcing + `,"allow_rollup_hdrs":true`, lacks: []uint64{2, 4}, added: 1},
	} {
		w := testWriter(t, c.config, `{"filter_subject":"s.0"}`)
		w.isPairUpload = true
		w.plannedStates = map[string]jsapi.ConsumerState{"c": {Position: jsapi.Position{Delivered: jsapi.SequencePair{Stream: 4}}}}
		began := time.Now()
		w.mustKeep = w.newMustKeepSet(began)
		read := w.newMustKeepSet(began)
		after := jsapi.StreamInfo{Now: began.Add(c.took), State: jsapi.StreamState{LastSeq: 10 + c.added}}
		for seq := uint64(1); seq <= after.State.LastSeq; seq++ {
			stored := began.Add((time.Duration(seq) - 10) * time.Hour)
			m := snapshot.Message{Seq: seq, Subject: fmt.Sprint("s.", seq%2), Nanos: stored.UnixNano(), Header: []byte(headers[seq])}
			if seq <= w.LastSeq {
				w.mustKeep.add(m)
			}
			if !slices.Contains(c.lacks, seq) {
				read.add(m)
				after.State.FirstSeq = cmp.Or(after.State.FirstSeq, seq)
			}
		}
		if lost := w.countLost(read, 1, after); lost != c.lost {
			t.Errorf("%s: %d are lost, want %d", name, lost, c.lost)
		}
	}
}

func TestWaitLastsWhileReplicasGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := WaitWhileGrowing(t.Context(), func() (int64, error) { return int64(min(time.Since(began), time.Hour)), errCopyUnfinished })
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
