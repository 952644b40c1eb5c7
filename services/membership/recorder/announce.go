package recorder

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

const (
	// maxAnnouncementAge is how long after an event its system announcement may still be published in a durable room.
	// An announcement is lost only if all services were down for longer.
	maxAnnouncementAge = time.Hour
	// maxLiveAnnouncementAge is how long after an event its system announcement may still be published in a plain
	// (unstored) room. It is short because such a room has no history to check for duplicates, so a node that takes
	// over would repeat older announcements.
	maxLiveAnnouncementAge = time.Minute
)

// Announcer publishes system notices to the members of rooms: see access.Announcements.
type Announcer struct {
	Recorder *Recorder

	published map[string]bool // includes announcements that are too old to publish
}

// Announce publishes the announcements that are due. Call it repeatedly, on one node only; each is
// published once.
func (a *Announcer) Announce(ctx context.Context) {
	state := a.Recorder.cfg.View.State()
	due := access.Announcements(state, state.Now.Add(-maxAnnouncementAge))
	published := make(map[string]bool, len(due))
	for _, d := range due {
		key := string(d.Room) + " " + d.Topic
		if a.published[key] {
			published[key] = true
		} else if ctx.Err() == nil {
			published[key] = publishAnnouncement(ctx, a.Recorder, state, d)
		}
	}
	a.published = published
}

// publishAnnouncement publishes a, and reports whether it needs no further attempt.
func publishAnnouncement(ctx context.Context, r *Recorder, state access.State, a access.Announcement) bool {
	if room, _, _ := state.Room(a.Room); !room.Durable {
		if state.Now.Sub(a.At) < maxLiveAnnouncementAge {
			if err := r.cfg.Conn.Publish(bus.RoomSubject(a.Room, bus.SystemKey(), a.Topic), []byte(a.Text)); err != nil {
				return false
			}
		}
		return true
	}
	last, err := r.LastMessage(ctx, a.Room, bus.SystemKey(), a.Topic)
	if err != nil || !last.Time.IsZero() {
		return err == nil
	}
	id := nats.Header{bus.MessageIDHeader: {a.Topic}} // another node may publish it at the same moment
	result := r.Publish(ctx, a.Room, Message{
		Sender: bus.SystemKey(), RateKey: bus.SystemKey(), Topic: a.Topic, Header: id,
		Data: []byte(a.Text), fromSystem: true,
	})
	if result.Seq == 0 {
		r.cfg.Log.Warn("cannot publish an announcement yet", "room", a.Room, "what", a.Topic, "why", result.Detail)
	}
	return result.Seq != 0
}
