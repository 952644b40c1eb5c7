package recorder

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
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

// Announce publishes the system notices that are due in rooms. Call it repeatedly, on one node only. Each notice is
// published once, and a failed one is retried by the next call.
func (a *Announcer) Announce(ctx context.Context) {
	state := a.Recorder.cfg.View.State()
	due := access.Announcements(state, state.Now.Add(-maxAnnouncementAge))

	// Rebuild the set on each call, so that expired announcements drop out of it.
	published := make(map[string]bool, len(due))
	for _, announcement := range due {
		key := string(announcement.Room) + " " + announcement.Topic
		if a.published[key] {
			published[key] = true
		} else if ctx.Err() == nil {
			published[key] = publishAnnouncement(ctx, a.Recorder, state, announcement)
		}
	}
	a.published = published
}

// publishAnnouncement publishes a system notice in its room, unless that was already done. It returns false if the
// caller should try again later.
func publishAnnouncement(ctx context.Context, r *Recorder, state access.State, a access.Announcement) bool {
	// A plain room has no history in which to look for the notice, so publish it only while it is recent.
	if room, _, _ := state.Room(a.Room); !room.Durable {
		if state.Now.Sub(a.At) < maxLiveAnnouncementAge {
			if err := r.cfg.Conn.Publish(protocol.RoomSubject(a.Room, bus.SystemKey(), a.Topic), []byte(a.Text)); err != nil {
				return false
			}
		}
		return true
	}

	// Each notice has its own topic, so a stored message on that topic means that it was already published.
	last, err := r.LastMessage(ctx, a.Room, bus.SystemKey(), a.Topic)
	if err != nil || !last.Time.IsZero() {
		return err == nil
	}

	// Set a message ID for deduplication, because another node may publish the notice at the same moment.
	header := nats.Header{protocol.MessageIDHeader: {a.Topic}}
	result := r.Publish(ctx, a.Room, Message{
		Sender: bus.SystemKey(), RateKey: bus.SystemKey(), Topic: a.Topic, Header: header,
		Data: []byte(a.Text), fromSystem: true,
	})
	if result.Seq == 0 {
		r.cfg.Log.Warn("cannot publish an announcement yet", "room", a.Room, "what", a.Topic, "why", result.Detail)
	}
	return result.Seq != 0
}
