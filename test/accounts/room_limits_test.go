package accounts

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A room's limits rise only while all nodes have them. They fall at any time, and those of a job room change at any time.
func TestRoomKeepsItsLimitsWhileANodeIsAway(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	// A new room makes its owner reconnect, perhaps to n3. So create this one before prepareRooms connects to n1.
	mustRun(t, s.World, "room", "create", "jobs", "--jobs", "--max-bytes", "1MiB")
	room := s.prepareRooms(1, 0, 1)[0]
	s.leadRoomFrom(room, 1)
	s.Pause(3)
	if s.raiseAndPublish(1, room) { // at once, while n3 still looks current
		t.Error("the limit was raised")
	}
	set := "--api-url " + s.APIURL(1) + " room set --yes "
	for _, flags := range []string{"--max-messages 3", "--max-bytes 2MiB", "--jobs --max-messages 0"} {
		s.waitForOutput(3, set+string(room.id)+" "+flags, "cannot keep more messages while n3 is away or behind", "cluster wait")
	}
	s.waitForOutput(0, "--api-url "+s.APIURL(1)+" room show --json "+string(room.id), fmt.Sprintf(`"max_messages": %d`, roomLimit))
	s.waitForOutput(0, set+string(room.id)+" --max-messages 1")
	s.waitForOutput(0, set+"jobs --max-bytes 2MiB")
	s.publishToRoom(room, 5)
	s.Resume(3)
	s.waitForOutput(0, set+string(room.id)+" --max-messages 100")
	s.publishToRoom(room, 5)
	if counts := s.counts("BUS", room.stream); counts != [3]uint64{6, 6, 6} {
		t.Errorf("the replicas have %v messages, want 6", counts)
	}
}

// A service reads outdated limits, as it can from a server that has just woken up, and raises them while a node is frozen. Going back
// to what it has read would delete messages, so the stream keeps the higher limits. That must not make a second attempt succeed.
func TestUnconfirmedRaiseDeletesNoMessage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	var leader int
	eventually(t, "the leader of the cluster", func(ctx context.Context) (err error) {
		leader, err = team.MetaLeader(ctx, s.Cluster)
		return err
	})
	room := s.prepareRooms(leader, 0, 1)[0]
	s.leadRoomFrom(room, leader)
	service := s.connectAsService("membership-bus", "_INBOX_membership", s.NATSURL(leader))
	defer service.Conn().Close()
	// This calls the service's code directly, because the API could wait for the audit log until the frozen node is known to be away.
	setLimit := func(messages int64) error {
		return history.Ensure(t.Context(), service.Conn(), room.id, bus.Retention{MaxBytes: 1 << 20, MaxMessages: messages}, "", stream.NewestLevel)
	}
	s.waitForOutput(0, "room set --yes "+string(room.id)+" --max-messages 100")
	noError(t, setLimit(roomLimit)) // the outdated limit, while the room promises 100

	frozen := leader%3 + 1
	s.Pause(frozen)
	defer s.Resume(frozen)
	began := time.Now()
	if err := setLimit(1000); !errors.Is(err, history.ErrLimitsWait) {
		t.Fatalf("raising the limit beside a frozen node: %v, want ErrLimitsWait", err)
	}
	if time.Since(began) < 4*time.Second {
		tier.GiveUp(t, "n%d was already known to be away, so the stream was not changed", frozen)
	}

	s.publishToRoom(room, 10)
	if lost := room.drain(t); len(lost) > 0 {
		t.Errorf("the old limit has deleted the messages %v", lost)
	}
	if s.raiseAndPublish(leader, room) {
		t.Error("the second attempt succeeded while a node was away")
	}
}

// A stream has a higher limit than its room's record while the limit is being raised. A membership service that starts
// then deletes nothing. It restores the record's limit only if the difference lasts.
func TestStartingServiceKeepsAHigherLimit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	room := s.prepareRooms(1, 0, 1)[0]
	service := s.connectAsService("membership-bus", "_INBOX_membership", s.NATSURL(1))
	defer service.Conn().Close()
	setLimit := func(ctx context.Context, retention bus.Retention) error {
		return history.Ensure(ctx, service.Conn(), room.id, retention, "", stream.NewestLevel)
	}
	hasMessages := func(want uint64) func() error {
		return func() error {
			if counts := s.counts("BUS", room.stream); counts != [3]uint64{want, want, want} {
				return fmt.Errorf("the replicas have %v messages, want %d", counts, want)
			}
			return nil
		}
	}

	s.Term(3, cluster.Membership)
	eventually(t, "a higher limit", func(ctx context.Context) error {
		return setLimit(ctx, bus.Retention{MaxBytes: 1 << 20, MaxMessages: 100})
	})
	s.publishToRoom(room, 10)
	cluster.WaitFor(t, time.Minute, "all replicas to have the messages", hasMessages(10))

	s.StartNode(3, cluster.Membership)
	cluster.Hold(t, 20*time.Second, "the messages to stay", hasMessages(10))
	cluster.WaitFor(t, 2*time.Minute, "the record's limit to apply again", hasMessages(roomLimit))

	// A request that is overtaken after it has written the record must not apply its own, lower limit.
	var overtake sync.Once
	live, err := admin.Open(t.Context(), admin.OpenOptions{
		Conn: s.Ops(), Now: time.Now, By: time.Now().Add(time.Minute), Contents: limitSetter{set: setLimit},
	})
	noError(t, err)
	defer live.Close()
	live.Changed = func(bus.Change, time.Duration) {
		overtake.Do(func() {
			s.waitForOutput(0, "room set --yes "+string(room.id)+" --max-messages 100")
			s.publishToRoom(room, 10)
			eventually(t, "the newer record", live.View.Barrier)
		})
	}
	eventually(t, "the overtaken request", func(ctx context.Context) error {
		_, err := live.PatchRoom(ctx, room.id, bus.RoomPatch{Retention: &bus.Retention{MaxBytes: 1 << 20, MaxMessages: 5}})
		return err
	})
	cluster.WaitFor(t, time.Minute, "the newer limit to keep all messages", hasMessages(roomLimit+10))
}

// limitSetter is an admin.RoomStorage that can only set the limits of one room.
type limitSetter struct {
	admin.RoomStorage
	set func(context.Context, bus.Retention) error
}

func (s limitSetter) Ensure(ctx context.Context, _ bus.RoomID, retention bus.Retention, _ bus.Sequences) error {
	return s.set(ctx, retention)
}

// After an unconfirmed increase, a room's stream can contain more than the limits in the room's record allow. A backup that is taken
// then must still be restorable, and the restore reports the messages that remain within the limits.
func TestRoomAboveItsLimitsIsRestored(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	rooms := s.prepareRooms(1, 0, 2)
	byCount, bySize := rooms[0], rooms[1]
	s.waitForOutput(0, "room set --yes "+string(bySize.id)+" --max-messages 0 --min-age 1s")
	s.publishToRoom(byCount, 1)
	s.publishToRoom(bySize, 1)
	service := s.connectAsService("membership-bus", "_INBOX_membership", s.NATSURL(1))
	defer service.Conn().Close()
	for _, room := range rooms {
		eventually(t, "higher limits", func(ctx context.Context) error {
			return history.Ensure(ctx, service.Conn(), room.id, bus.Retention{MaxBytes: 4 << 20}, "", stream.NewestLevel)
		})
	}
	s.publishToRoom(byCount, 10)
	for n := range 8 {
		cluster.WaitFor(t, time.Minute, "a large message", func() error {
			recorded, err := team.PublishDurable(bySize.js.Conn(), bySize.id, s.Admin, "text", fmt.Sprint("large", n), strings.Repeat("x", 200_000), nil)
			if err == nil && recorded.Seq == 0 {
				err = fmt.Errorf("%+v", recorded)
			}
			return err
		})
	}
	// The senders' limits still follow the record.
	tooLarge, err := team.PublishDurable(bySize.js.Conn(), bySize.id, s.Admin, "text", "", strings.Repeat("x", 400_000), nil)
	if err != nil || !strings.Contains(tooLarge.Detail, "larger than a quarter of the room's size limit") {
		t.Errorf("a message of 400 kB in a room of 1 MiB: %+v, %v", tooLarge, err)
	}

	b := &backupSite{World: s.World, dir: t.TempDir()}
	b.key = filepath.Join(b.dir, "backup.key")
	mustRun(t, s.World, "backup", "key", "--out", b.key)
	b.want(t, 0, b.create("rooms.backup"))
	b.want(t, 0, b.read("drill", "rooms.backup", "--nats-server", filepath.Join(s.Bin, "nats-server")),
		"the restore worked", "r0-0: 2 messages written", "r0-0: its retention limits have dropped 9 older messages",
		"r0-1: 5 messages written")
}
