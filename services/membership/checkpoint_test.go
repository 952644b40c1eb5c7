package main

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/internal/control/lease"
)

// A node loads its checkpoint after a restart. If the file is unreadable, it logs a warning and starts
// anyway.
func TestCheckpointSurvivesRestart(t *testing.T) {
	dir, logs := t.TempDir(), strings.Builder{}
	log := slog.New(slog.NewTextHandler(&logs, nil))
	at := time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	want := lease.PersistedState{
		Newest: lease.StreamPosition{Created: at.Add(-time.Hour), Seq: 77, At: at, By: "n1"},
		Record: lease.StreamPosition{Created: at.Add(-time.Hour), Seq: 70, At: at, By: "n1", Key: "UA"},
	}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for _, d := range []string{dir, ""} {
		saveCheckpoints(stopped, d, log, func() lease.PersistedState { return want })
	}
	if got := loadCheckpoint(dir, log); got != want {
		t.Errorf("it remembers %+v, want %+v", got, want)
	}
	if got := loadCheckpoint("", log); got != (lease.PersistedState{}) || loadCheckpoint(t.TempDir(), log) != got || logs.Len() > 0 {
		t.Errorf("a first start, or without a directory: %+v, and it says %s", got, &logs)
	}
	if err := os.WriteFile(filepath.Join(dir, checkpointFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := loadCheckpoint(dir, log); got != (lease.PersistedState{}) || !strings.Contains(logs.String(), "cannot read the checkpoint") {
		t.Errorf("a damaged file: %+v, and it says %q", got, &logs)
	}
}

// A new record is on the disk within seconds. A node at rest writes every few minutes.
func TestIdleNodeCheckpointsRarely(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var record atomic.Uint64
		go saveCheckpoints(t.Context(), dir, log, func() lease.PersistedState { // a barrier each second
			return lease.PersistedState{
				Newest: lease.StreamPosition{Seq: 1 + uint64(time.Since(began).Seconds()), At: time.Now()},
				Record: lease.StreamPosition{Seq: record.Load()},
			}
		})
		after := func(d time.Duration) lease.PersistedState {
			<-time.After(d)
			synctest.Wait()
			return loadCheckpoint(dir, log)
		}
		first := after(time.Minute)
		if now := after(3 * time.Minute); first.Newest.Seq == 0 || now.Newest.Seq != first.Newest.Seq {
			t.Errorf("at rest it writes %+v, and then %+v", first, now)
		}
		if now := after(2 * time.Minute); now.Newest.Seq < 300 {
			t.Errorf("after six minutes it remembers %+v", now)
		}
		record.Store(7)
		if now := after(11 * time.Second); now.Record.Seq != 7 {
			t.Errorf("11 s after a record it remembers %+v", now)
		}
	})
}
