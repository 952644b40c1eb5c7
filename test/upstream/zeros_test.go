package upstream

import (
	"errors"
	"os"
	"testing"

	"unibus.internal/test/tier"
)

// A power cut can leave zeros at the end of a block. If the stream's index was written while that block was empty, the
// server takes the zeros for the block's checksum, believes the index, and stores the messages of its log a second time.
// The check of the store has to prevent that. If the first case fails, the server no longer needs the help.
func TestZerosAtTheEndOfABlock(t *testing.T) {
	tier.Long(t)
	for _, c := range []struct {
		name       string
		keepsIndex bool
		want       uint64
	}{
		{"with the old index, messages are counted twice", true, 8},
		{"without an index, the server cuts the zeros off", false, 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newEmptyRoom(t)
			for i := range 3 {
				r.stop(i) // writes the index
			}
			for i := range 3 {
				r.restart(i)
			}
			r.fill(0, 3)
			r.waitMessages()
			for i := range 3 {
				_ = r.cmds[i].Process.Kill()
			}
			for i := range 3 {
				_ = r.cmds[i].Wait()
				appendZeros(t, r.path(i, "BUS/streams/ROOM/msgs/1.blk"))
				if !c.keepsIndex {
					r.remove(i, "BUS/streams/ROOM/msgs/index.db")
				}
			}
			for i := range 3 {
				r.restart(i)
			}
			r.fill(0, 2)
			for _, count := range r.waitMessages() {
				if count != c.want {
					t.Errorf("a server counts %d of 5 messages, want %d", count, c.want)
				}
			}
		})
	}
}

func appendZeros(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(make([]byte, 3000))
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}
