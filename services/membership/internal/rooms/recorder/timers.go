package recorder

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// headAnnounceDelays are the delays after a room's last recorded message at which this node announces that
// message's sequence as a [protocol.StreamHead]. If a leader dies after storing a message but before
// republishing it, the message never reaches the feed. Without the announcement, subscribers would
// notice the gap only at the next message.
var headAnnounceDelays = [...]time.Duration{200 * time.Millisecond, time.Second, 5 * time.Second, 20 * time.Second}

// runTimers expires messages that JetStream has not acked in time, and announces each room's latest sequence to
// subscribers when due. It runs until ctx is canceled and sleeps while there is nothing to do.
func (r *Recorder) runTimers(ctx context.Context) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		due := tick.C
		if r.isIdle() {
			due = nil // a nil channel never fires, so sleep until woken
		}
		select {
		case <-ctx.Done():
			return
		case <-r.wakeTimers:
		case <-due:
			now := r.cfg.Now()
			r.expirePending(now)
			r.publishStreamHeads(now)
		}
	}
}

// isIdle reports whether the timers have nothing to do: no message awaits an ack, and no room has a sequence
// announcement left to send.
func (r *Recorder) isIdle() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, room := range r.rooms {
		// A room's latest sequence is announced once for each entry of headAnnounceDelays.
		if room.lastSeq != 0 && room.headsSent < len(headAnnounceDelays) {
			return false
		}
	}
	return len(r.pending) == 0
}

// expirePending gives up on the messages that JetStream has not acked in time. Their senders get no response, because
// the result is unknown. Such a message may have been stored, so it stays charged to the sender's share of the room.
func (r *Recorder) expirePending(now time.Time) {
	r.mu.Lock()
	var expired []string
	for token, p := range r.pending {
		if now.Sub(p.sentAt) > storeTimeout {
			expired = append(expired, token)
		}
	}
	r.mu.Unlock()

	for _, token := range expired {
		if p := r.removePending(token); p != nil {
			p.release() // stop delaying changes to the sender's access
			r.countRejection("unknown")
		}
	}
}

// publishStreamHeads announces the latest stored sequence to the subscribers of each room for which an announcement is
// due, so that they notice if they have missed the last message. Each sequence is announced several times, at
// headAnnounceDelays after the message.
func (r *Recorder) publishStreamHeads(now time.Time) {
	r.mu.Lock()
	due := map[bus.RoomID]protocol.StreamHead{}
	for id, room := range r.rooms {
		if room.lastSeq == 0 || room.headsSent == len(headAnnounceDelays) || now.Before(room.nextHeadAt) {
			continue
		}

		due[id] = protocol.StreamHead{Seq: room.lastSeq}
		room.headsSent++
		if room.headsSent < len(headAnnounceDelays) {
			room.nextHeadAt = now.Add(headAnnounceDelays[room.headsSent] - headAnnounceDelays[room.headsSent-1])
		}
	}
	r.mu.Unlock()

	for id, head := range due {
		if err := r.publishJSON(protocol.StreamHeadSubject(id), head); err != nil {
			r.cfg.Log.Debug("cannot announce a room's last sequence number", "room", id, "err", err)
		}
	}
}
