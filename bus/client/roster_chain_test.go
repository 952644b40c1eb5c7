package client

import (
	"context"
	"crypto/rand"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// A new process of a user who knows the room reads only its newest epoch, however many there are. It
// reads the others when it needs them, and the servers cannot show it wrong ones.
func TestKeysLoadOnlyNewestEpoch(t *testing.T) {
	v, alice, bob, _ := newEncryptedRoom(t)
	old, err := alice.seal(t, "the first word")
	requireNoError(t, err)
	for range 3 * minRosterPage {
		requireNoError(t, alice.rekey(t, RekeyOptions{Force: true}))
	}
	read := func(s *testUser) error {
		_, err := s.keys.keysForRoom("ops").newDecryptor(false).decryptAndCheck(t.Context(), alice.Key(), "disk", old)
		return err
	}
	_, err = bob.seal(t, "x") // from now on he knows the newest epoch
	requireNoError(t, err)
	count := 0
	honest := func(_ bus.UserKey, k *bus.RoomKeys) { count += len(k.Epochs) }
	v.set(func() { v.tamperKeys = honest })
	bob.restart(t, v)
	_, err = bob.seal(t, "y")
	if requireNoError(t, err); count != 1 {
		t.Errorf("a program that writes has read %d epochs", count)
	}
	if requireNoError(t, read(bob)); count < 3*minRosterPage {
		t.Errorf("a program that reads everything has read %d epochs", count)
	}

	for name, lie := range map[string]func(bus.UserKey, *bus.RoomKeys){
		"another roster": func(_ bus.UserKey, k *bus.RoomKeys) {
			for i, e := range k.Epochs {
				if e.Epoch == 5 {
					key, _ := seal.NewKey(rand.Reader)
					was := *v.rosters[4]
					was.Commitment = key.Commitment("ops", 5)
					forged, err := was.Sign(alice.Identity)
					requireNoError(t, err)
					k.Epochs[i].Roster = forged.Bytes()
				}
			}
		},
		"left out": func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Epochs = slices.DeleteFunc(k.Epochs, func(e bus.RoomEpoch) bool { return e.Epoch == 5 })
		},
		"begins late": func(_ bus.UserKey, k *bus.RoomKeys) {
			k.Epochs = slices.DeleteFunc(k.Epochs, func(e bus.RoomEpoch) bool { return e.Epoch < 6 })
		},
	} {
		v.set(func() { v.tamperKeys = nil })
		bob.restart(t, v)
		_, err := bob.seal(t, "z")
		requireNoError(t, err)
		v.set(func() { v.tamperKeys = lie })
		alarms := bob.alertCount()
		if err := read(bob); bus.CodeOf(err) != bus.Forbidden || bob.alertCount() == alarms {
			t.Errorf("%s: %v, %d alarms", name, err, bob.alertCount()-alarms)
		}
	}
}

// Processes that share a trust file create epochs while others fetch them. A newer epoch in the file
// is not mistaken for a rollback by the servers, and a real rollback is still rejected.
func TestKeysShareTrustFile(t *testing.T) {
	v, alice, _, _ := newEncryptedRoom(t)
	path := filepath.Join(t.TempDir(), "trust.json")
	program := func() *testUser {
		s := &testUser{Identity: alice.Identity, trust: FileTrust(path), name: "alice"}
		s.restart(t, v)
		return s
	}
	first, second := program(), program()
	_, err := first.keys.RoomStatus(t.Context(), "ops")
	requireNoError(t, err)
	var once atomic.Bool
	v.after = func(r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/ops/keys") && once.CompareAndSwap(false, true) {
			if _, err := second.keys.Rekey(context.Background(), "ops", RekeyOptions{Force: true}); err != nil {
				t.Error(err)
			}
		}
	}
	now, err := first.keys.RoomStatus(t.Context(), "ops")
	if requireNoError(t, err); now.Epoch != uint64(len(v.raw)) || first.alertCount()+second.alertCount() > 0 {
		t.Fatalf("epoch %d of %d, alerts %v %v", now.Epoch, len(v.raw), first.alerts, second.alerts)
	}

	programs := []*testUser{first, second, program(), program()}
	var all sync.WaitGroup
	for _, s := range programs {
		all.Go(func() {
			for range 10 {
				if _, err := s.keys.Rekey(context.Background(), "ops", RekeyOptions{Force: true}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	for _, s := range programs {
		if s.alertCount() > 0 {
			t.Errorf("a false alarm: %v", s.alerts)
		}
	}
	v.set(func() { v.raw, v.rosters = v.raw[:len(v.raw)-1], v.rosters[:len(v.rosters)-1] })
	for _, s := range append(programs, program()) {
		_, err := s.keys.RoomStatus(t.Context(), "ops")
		requireError(t, err, bus.Forbidden, "an old state")
	}
}
