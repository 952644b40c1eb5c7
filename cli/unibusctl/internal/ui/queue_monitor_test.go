package ui

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestOldQueueFiguresAreNotShownAsCurrent(t *testing.T) {
	s := newTestServer(t)
	readAt := s.now().Add(-3 * time.Minute)
	old := roomQueues{readAt: readAt, dueAt: s.now().Add(time.Hour), queues: []bus.QueueStatus{{Room: "r", Name: "q", Waiting: 1, OldestAt: &readAt}}}

	page := buildQueuesPage(map[bus.RoomID]roomQueues{"r": old}, s.now())
	if page.OldestRead == nil || !page.OldestRead.Equal(readAt) || page.Queues[0].NeedsWorker {
		t.Errorf("figures that are three minutes old give %+v", page)
	}

	// After a pause, the rooms that the first poll doesn't reach are unread. An encrypted room takes no request.
	monitor := &queueMonitor{server: s.server, polledAt: readAt, rooms: map[bus.RoomID]roomQueues{"r": old}}
	var grants []bus.RoomGrant
	for _, id := range []bus.RoomID{"a", "b", "c", "r"} {
		grants = append(grants, bus.RoomGrant{Room: id, Encrypted: true})
	}
	if _, isRead := monitor.poll(t.Context(), grants)["r"]; isRead {
		t.Error("the figures from before the pause are returned")
	}

	monitor.observe(old.queues[0])
	if _, isRead := monitor.poll(t.Context(), grants)["r"]; isRead {
		t.Error("the page of one queue makes its room count as read")
	}
}
