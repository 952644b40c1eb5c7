package accounts

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
	"unibus.internal/bus/stream"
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
