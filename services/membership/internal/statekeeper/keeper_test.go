package statekeeper

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/bus/access"
	"unibus.internal/bus/access/accesstest"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/nodestate"
)

// note tells k about a users stream that was created at the given hour, and has that many users.
func note(t *testing.T, k *Keeper, hour, users int, isCurrent bool) {
	t.Helper()
	table := access.NewTable(access.Keep{EncryptionKeys: true, Raw: true})
	for n := range users {
		key := accesstest.Key(t)
		table.Put(stream.Record{Key: key.Hex(), Revision: uint64(n + 1), Value: accesstest.Encode(t, accesstest.User(key, "ann"))})
	}
	k.Note(func() (lease.Snapshot, bool) {
		created := time.Date(2027, 1, 1, hour, 0, 0, 0, time.UTC)
		return lease.Snapshot{State: table.At(time.Now(), stream.NewestLevel), Created: created, LastSeq: uint64(users)}, isCurrent
	})
}

// Neither a rolled-back nor an empty cluster replaces a state backup, and the number of files is limited.
func TestKeptFiles(t *testing.T) {
	dir := t.TempDir()
	k := New(dir, "n1", slog.New(slog.DiscardHandler))
	for hour := range 8 {
		note(t, k, hour, 2, true)
		note(t, k, hour, 1, false)
		note(t, k, hour+10, 0, true)
		if err := k.save(); err != nil {
			t.Fatal(err)
		}
	}

	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 5 || entries[0].Name() != "users-20270101T030000.000Z.nodestate" {
		t.Fatalf("the directory has %v: %v", entries, err)
	}
	if info, err := entries[0].Info(); err != nil || info.Mode() != 0o600 {
		t.Errorf("the file is %v: %v", info, err)
	}
	file, _ := os.ReadFile(filepath.Join(dir, entries[0].Name()))
	if state, err := nodestate.Decode(file); err != nil || len(state.Records) != 2 {
		t.Errorf("the state backup has %d records, want 2: %v", len(state.Records), err)
	}
	file[len(file)/2] ^= 1
	if _, err := nodestate.Decode(file); err == nil {
		t.Error("a corrupt state backup is accepted")
	}
}

// A node that can't write its state backup still sends it to a restore.
func TestUnwritableDisk(t *testing.T) {
	k := New(filepath.Join(t.TempDir(), "missing"), "n1", slog.New(slog.DiscardHandler))
	note(t, k, 0, 1, true)
	if k.save() == nil {
		t.Fatal("saving reports no error")
	}
	if files, _ := k.files(); len(files) != 1 {
		t.Errorf("a restore gets %d files, want 1", len(files))
	}
}
