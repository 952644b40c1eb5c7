package rooms

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/room/roomkeys"
	"unibus.internal/test/team"
)

// Room keys that no stored message needs are pruned after some time. Members can still read the whole history,
// also with a new client, and can still publish. A purged room keeps no key.
func (w *encryptedWorld) testUnusedKeysArePruned(t *testing.T) {
	w.createRoom(t, "aged", true)
	rekey := func() uint64 {
		t.Helper()
		done, err := w.alice.keys.Rekey(t.Context(), "aged", sdk.RekeyOptions{Force: true})
		noError(t, err)
		return done.Epoch
	}
	rekey()
	used := rekey()
	if _, err := w.alice.room(t, "aged").Publish(t.Context(), "news", []byte("of long ago")); err != nil {
		t.Fatal(err)
	}
	newest := rekey()
	w.In(t).AgeEpochs("aged", func(epoch uint64) time.Duration {
		const day = 24 * time.Hour
		switch {
		case epoch < used:
			return 100 * day
		case epoch == used:
			return 50 * day
		}
		return 0
	})

	service, err := sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-aged",
		Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	noError(t, err)
	defer service.Close()
	room, _, _ := w.Store.State().Room("aged")
	forget := func() int {
		t.Helper()
		n, err := roomkeys.PruneKeys(t.Context(), w.Store, room, func(ctx context.Context) (out roomkeys.OldestContent, err error) {
			m, err := history.FirstMessage(ctx, service, "aged")
			if err == nil {
				out.At = m.At
				out.Epoch, err = seal.MessageEpoch(m.Data)
			}
			return out, err
		})
		noError(t, err)
		return n
	}
	js, err := jetstream.New(w.Ops())
	noError(t, err)
	keys, users := stream.Name(stream.RoomKeys), stream.Name(stream.Users)
	for _, mib := range [][2]int64{{576, 512}, {448, 640}} { // the keys grow only if an operator has not taken the space
		_, err = js.UpdateStream(t.Context(), stream.FirstLevel.Definition(keys))
		noError(t, err)
		if n := forget(); n != 0 {
			t.Errorf("%d keys are forgotten in a cluster of an earlier level", n)
		}
		team.SetStreamMaxBytes(t, w.Ops(), users, mib[0]<<20)
		_, err = stream.RaiseLevel(t.Context(), js, keys, stream.NewestLevel)
		noError(t, err)
		raised, err := js.Stream(t.Context(), keys)
		if noError(t, err); raised.CachedInfo().Config.MaxBytes != mib[1]<<20 {
			t.Errorf("beside %d MiB of users, the keys get %d bytes", mib[0], raised.CachedInfo().Config.MaxBytes)
		}
	}
	if forget() == 0 {
		t.Fatal("no keys are forgotten")
	}
	stored, err := w.bob.api.RoomKeys(t.Context(), "aged", 0)
	noError(t, err)
	for _, e := range stored.Epochs {
		if wanted := e.Epoch >= used-1; (e.Epoch != 1 && (e.Envelope != nil) != wanted) || len(e.Roster) == 0 { // bob was not there in epoch 1
			t.Errorf("epoch %d: the key of bob is there %v, want %v", e.Epoch, e.Envelope != nil, wanted)
		}
	}
	for range roomkeys.MaxEpochs { // more than a page, so that a new client begins at the end
		newest = rekey()
	}
	if page, err := w.bob.api.RoomKeys(t.Context(), "aged", 0); err != nil || page.Begin != newest {
		t.Errorf("a new client begins at %d of %d epochs: %v", page.Begin, newest, err)
	}
	again := w.connectWithKeys(t, w.bob.Person)
	again.subscribe(t, "aged", sdk.FromStart())
	again.waitForText(t, "of long ago")
	if next := rekey(); next != newest+1 {
		t.Errorf("epoch %d follows %d", next, newest)
	}
	if _, err := again.room(t, "aged").Publish(t.Context(), "news", []byte("of today")); err != nil {
		t.Error(err)
	}
	again.waitForText(t, "of today")
	if len(again.alerts) > 0 {
		t.Errorf("%+v", again.alerts)
	}

	_, err = w.alice.api.ArchiveRoom(t.Context(), "aged", true)
	noError(t, err)
	if _, err := w.alice.api.RoomKeys(t.Context(), "aged", 0); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("the keys of a purged room: %v", err)
	}
}
