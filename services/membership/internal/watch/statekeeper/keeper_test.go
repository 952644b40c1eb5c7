package statekeeper

import (
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/backup/nodestate"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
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

// A node that can't write its state backup reports that until it can, and still sends the backup to a restore.
func TestUnwritableDisk(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	k := New(dir, "n1", slog.New(slog.DiscardHandler))
	note(t, k, 0, 1, true)
	if k.save() == nil {
		t.Fatal("saving reports no error")
	}
	if files, _ := k.files(); len(files) != 1 {
		t.Errorf("a restore gets %d files, want 1", len(files))
	}
	if got := k.Conditions(); len(got) != 1 || got[0].Code != "state_backup_unsaved" {
		t.Errorf("the failure raises %v", got)
	}

	if err := errors.Join(os.Mkdir(dir, 0o700), k.save()); err != nil || len(k.Conditions()) > 0 {
		t.Errorf("after the repair, the node reports %v: %v", k.Conditions(), err)
	}
}

// Only a state backup that the node has can be marked as ignored. The mark is sent to restores, and goes with its file.
func TestIgnoredMarks(t *testing.T) {
	k := New(t.TempDir(), "n1", slog.New(slog.DiscardHandler))
	saveAndList := func(hour int) []string {
		note(t, k, hour, 1, true)
		saveErr := k.save()
		files, err := k.files()
		if err := errors.Join(saveErr, err); err != nil {
			t.Fatal(err)
		}
		return slices.Sorted(maps.Keys(files))
	}

	name := saveAndList(0)[0]
	k.handleIgnore(&nats.Msg{Subject: "$KV.UNIBUS_users._barrier.a.b", Data: []byte(name)})
	k.handleIgnore(&nats.Msg{Subject: nodestate.IgnoreSubject, Data: []byte("users-other.nodestate")})
	if files := saveAndList(0); len(files) != 1 {
		t.Errorf("invalid requests have left %q", files)
	}
	k.handleIgnore(&nats.Msg{Subject: nodestate.IgnoreSubject, Data: []byte(name)})
	if files := saveAndList(0); !slices.Equal(files, []string{name, name + ".ignored"}) {
		t.Errorf("a restore gets %q", files)
	}

	for hour := range 5 {
		saveAndList(hour + 1)
	}
	if files := saveAndList(5); len(files) != 5 {
		t.Errorf("after pruning, the node has %q", files)
	}
}
