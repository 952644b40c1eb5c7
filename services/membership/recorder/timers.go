package recorder

import (
	"context"
	"time"

	"unibus.internal/bus"
)

// tipDelays are the delays after a room's last recorded message at which this node publishes that
// message's sequence (a tip). If a leader dies after storing a message but before republishing it, the
// message never reaches the feed. Without a tip, subscribers would notice the gap only at the next
// message.
var tipDelays = [...]time.Duration{200 * time.Millisecond, time.Second, 5 * time.Second, 20 * time.Second}

// runTimers expires messages that were not acked in time, and publishes tips. It sleeps while there is
// nothing to do.
func (r *Recorder) runTimers(ctx context.Context) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		due := tick.C
		if r.isIdle() {
			due = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-r.wakeTimers:
		case <-due:
			now := r.cfg.Now()
			r.expirePending(now)
			r.publishTips(now)
		}
	}
}

func (r *Recorder) isIdle() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.rooms {
		if n.lastSeq != 0 && n.tipsSent < len(tipDelays) {
			return false
		}
	}
	return len(r.pending) == 0
}

// expirePending drops the messages that JetStream has not acked in time. Their senders get no
// response, because the result is unknown. Such a message may be stored, so it still counts for the share
// of its sender.
func (r *Recorder) expirePending(now time.Time) {
	r.mu.Lock()
	var late []string
	for token, p := range r.pending {
		if now.Sub(p.sentAt) > storeTimeout {
			late = append(late, token)
		}
	}
	r.mu.Unlock()
	for _, token := range late {
		if p := r.removePending(token); p != nil {
			p.release()
			r.metrics.rejected.WithLabelValues("unknown").Inc()
		}
	}
}

// publishTips publishes the tips that are due.
func (r *Recorder) publishTips(now time.Time) {
	r.mu.Lock()
	due := map[bus.RoomID]bus.Tip{}
	for id, n := range r.rooms {
		if n.lastSeq == 0 || n.tipsSent == len(tipDelays) || now.Before(n.nextTipAt) {
			continue
		}
		due[id] = bus.Tip{Seq: n.lastSeq}
		if n.tipsSent++; n.tipsSent < len(tipDelays) {
			n.nextTipAt = now.Add(tipDelays[n.tipsSent] - tipDelays[n.tipsSent-1])
		}
	}
	r.mu.Unlock()
	for id, t := range due {
		if err := r.publishJSON(bus.FeedTip(id), t); err != nil {
			r.cfg.Log.Debug("members are not told how far a room is", "room", id, "err", err)
		}
	}
}
