package client

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// changingFile is a file that somebody changes after it was read once.
type changingFile struct {
	*strings.Reader
	then  string
	reads int
}

func (c *changingFile) Seek(offset int64, whence int) (int64, error) {
	if c.reads++; c.reads == 2 {
		c.Reset(c.then)
	}
	return c.Reader.Seek(offset, whence)
}

// A log that grows during its upload must be stored as it was when the upload began. If
// it becomes shorter, the error must name that, and no other node is tried.
func TestPutBlobWhenFileChanges(t *testing.T) {
	_, alice, _, _ := newEncryptedRoom(t)
	api, o := alice.keys.cfg.API, BlobOptions{Keys: alice.keys, Progress: func(done, total int64) {
		if done > total {
			t.Errorf("%d bytes of %d are sent", done, total)
		}
	}}
	for _, room := range []bus.RoomID{"open", "ops"} {
		for _, size := range []int{1, seal.FileChunk} {
			was := strings.Repeat("x", size)
			_, err := api.PutBlob(t.Context(), room, "log",
				&changingFile{Reader: strings.NewReader(was), then: was + strings.Repeat("y", seal.FileChunk)}, o)
			requireNoError(t, err)
			var out bytes.Buffer
			_, err = api.GetBlob(t.Context(), room, "log", &out, o)
			requireNoError(t, err)
			if out.String() != was {
				t.Errorf("%d bytes of %d are stored in room %s", out.Len(), size, room)
			}
			_, err = api.PutBlob(t.Context(), room, "log", &changingFile{Reader: strings.NewReader(was), then: was[1:]}, o)
			requireError(t, err, bus.Invalid, "shorter")
			_, err = api.PutBlob(t.Context(), room, "log", &changingFile{Reader: strings.NewReader(was), then: "y" + was[1:]}, o)
			requireError(t, err, bus.Invalid, "changed during the upload")
		}
	}
}

// A new member gets a hint on how to obtain the key of an older file. That raises no alert, but a file
// with a nonexistent epoch does.
func TestGetBlobFromBeforeMembership(t *testing.T) {
	v, alice, _, carol := newEncryptedRoom(t)
	_, err := alice.keys.cfg.API.PutBlob(t.Context(), "ops", "plan", strings.NewReader("x"), BlobOptions{Keys: alice.keys})
	requireNoError(t, err)
	dave := v.user(t, "dave")
	_, _, err = carol.keys.AddMember(t.Context(), "ops", "dave", bus.Reader)
	requireNoError(t, err)
	get := func() error {
		_, err := dave.keys.cfg.API.GetBlob(t.Context(), "ops", "plan", io.Discard, BlobOptions{Keys: dave.keys})
		return err
	}
	requireError(t, get(), bus.NotFound, "no key")
	if n := dave.alertCount(); n != 0 {
		t.Errorf("%d alerts: %+v", n, dave.alerts)
	}
	_, err = carol.keys.Grant(t.Context(), "ops", dave.Key(), 1)
	requireNoError(t, err)
	requireNoError(t, get())
	v.set(func() { v.files["rooms/ops/blobs/plan"][1] = 1 }) // the first byte of the epoch
	requireError(t, get(), bus.Forbidden, "no key")
	if n := dave.alertCount(); n != 1 {
		t.Errorf("%d alerts about an epoch that does not exist", n)
	}
}
