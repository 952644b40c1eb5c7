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

	"unibus.internal/bus/lease"
)

// A node knows after a restart how far the records had come. If it cannot know it, it starts
// anyway, and says so.
func TestANodeRemembersAcrossARestart(t *testing.T) {
	dir, said := t.TempDir(), strings.Builder{}
	log := slog.New(slog.NewTextHandler(&said, nil))
	at := time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	want := lease.Memory{
		Newest: lease.Place{Created: at.Add(-time.Hour), Seq: 77, At: at, By: "n1"},
		Record: lease.Place{Created: at.Add(-time.Hour), Seq: 70, At: at, By: "n1", Key: "UA"},
	}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for _, d := range []string{dir, ""} {
		remember(stopped, d, log, func() lease.Memory { return want })
	}
	if got := recall(dir, log); got != want {
		t.Errorf("it remembers %+v, want %+v", got, want)
	}
	if got := recall("", log); got != (lease.Memory{}) || recall(t.TempDir(), log) != got || said.Len() > 0 {
		t.Errorf("a first start, or without a directory: %+v, and it says %s", got, &said)
	}
	if err := os.WriteFile(filepath.Join(dir, memoryFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := recall(dir, log); got != (lease.Memory{}) || !strings.Contains(said.String(), "does not know") {
		t.Errorf("a damaged file: %+v, and it says %q", got, &said)
	}
}

// A new record is on the disk within seconds. A node at rest writes every few minutes.
func TestANodeAtRestRemembersRarely(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var record atomic.Uint64
		go remember(t.Context(), dir, log, func() lease.Memory { // a barrier each second
			return lease.Memory{Newest: lease.Place{Seq: 1 + uint64(time.Since(began).Seconds()), At: time.Now()}, Record: lease.Place{Seq: record.Load()}}
		})
		after := func(d time.Duration) lease.Memory {
			<-time.After(d)
			synctest.Wait()
			return recall(dir, log)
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
