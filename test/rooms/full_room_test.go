package rooms

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/tick"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func TestErrorsAtARoomsLimit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)

	// pub waits for space in a full room when it reads stdin, but must give up on a message that can never fit.
	t.Run("a message that can never fit", func(t *testing.T) {
		for _, c := range []struct {
			room, flag string
			size       int
		}{{"small", "--durable", 400_000}, {"values", "--state", 950_000}} {
			if r := w.CLI("room", "create", c.room, c.flag, "--max-bytes", "1MiB"); r.Code != 0 {
				t.Fatalf("room create: %+v", r)
			}

			pub := w.CLICommand(nil, "pub", c.room)
			pub.Stdin = strings.NewReader(strings.Repeat("x", c.size) + "\n")
			var stderr strings.Builder
			pub.Stderr = &stderr
			if err := pub.Start(); err != nil {
				t.Fatal(err)
			}
			killer := time.AfterFunc(time.Minute, func() { _ = pub.Process.Kill() })
			_ = pub.Wait() // the exit code is checked below
			killer.Stop()

			if code := pub.ProcessState.ExitCode(); code != 1 || !strings.Contains(stderr.String(), "--max-bytes") {
				t.Errorf("%s: exit code %d: %s", c.room, code, &stderr)
			}
		}
	})

	t.Run("a publisher during a restore", func(t *testing.T) {
		nc := team.ConnectRoomsAccount(t, w.Cluster)

		// The new message may arrive only after the restore has been verified, so try several rooms.
		for attempt := range 10 {
			err := restoreFullRoomWhilePublishing(t.Context(), nc, bus.RoomID(fmt.Sprint("restored-", attempt)), w.Admin.Key())
			if err == nil {
				continue
			}
			if !strings.Contains(err.Error(), "new messages have already replaced its oldest ones") {
				t.Error(err)
			}
			return
		}
		tier.GiveUp(t, "no message has arrived during a restore")
	})
}

// restoreFullRoomWhilePublishing restores a room that has space for one message, and publishes another as soon as its
// stream exists. It returns the restore's error.
func restoreFullRoomWhilePublishing(ctx context.Context, nc *nats.Conn, room bus.RoomID, sender bus.UserKey) error {
	subject := protocol.StoreSubject(room, sender, "text")
	extent := stream.Extent{Messages: 1, FirstSeq: 1, LastSeq: 1}
	restore, err := history.BeginRestore(ctx, nc, room, bus.Retention{MaxBytes: 1 << 20, MaxMessages: 1}, extent, stream.NewestLevel)
	if err != nil {
		return err
	}
	defer restore.Abandon()
	if err := restore.Write(ctx, stream.Record{Key: subject, Revision: 1, At: time.Now(), Value: []byte("old")}); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for tick.Pause(ctx, time.Millisecond) == nil {
			if _, err := nc.Request(subject, []byte("new"), 50*time.Millisecond); err == nil {
				return
			}
		}
	}()
	return restore.Finish(ctx)
}
