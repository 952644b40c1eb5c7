package recorder

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/hook"
)

const (
	silenceAlertName = "HookSilent"
	// silenceReminderInterval is how often the alert about a silent hook is published again. The repeat reopens an
	// alert that somebody resolved while the hook was still silent.
	silenceReminderInterval = 4 * time.Hour
	// silenceCheckTimeout limits the silence check of one hook, so that a room whose stream has no leader cannot delay
	// the other checks for long.
	silenceCheckTimeout = 5 * time.Second
)

// SilenceWatcher publishes an alert when a webhook that is expected to post regularly falls silent, and resolves the
// alert when the hook posts again. The alert is sent under the system's identity, because an expired or suspended hook
// cannot write. All the state it needs is stored in the room, so another node can take over at any time.
type SilenceWatcher struct {
	Recorder *Recorder

	hooks map[bus.UserKey]*watchedHook
}

// watchedHook caches what is known about a hook. It saves requests, and remembers the time of a
// message that the room's retention has deleted.
type watchedHook struct {
	lastMessageAt  time.Time // time of its newest message, or of its creation
	hasNoOpenAlert bool      // at the last check, no alert was firing or due
}

// silenceAlert is the latest silence alert that the nodes have published about a hook. It is zero if there is none.
type silenceAlert struct {
	isFiring  bool
	since, at time.Time // when the silence became overdue, and when the alert was stored
	seq       uint64
}

// Check checks every hook that is expected to post regularly, and publishes or resolves its silence alert as needed.
// Call it periodically. Several nodes may do so concurrently; the room stores each alert only once.
func (w *SilenceWatcher) Check(ctx context.Context) {
	state := w.Recorder.cfg.View.State()

	// Rebuild the cache on each call, so that hooks that are no longer watched drop out of it.
	watched := map[bus.UserKey]*watchedHook{}
	for _, hookUser := range state.HooksOf("") { // "": the hooks of all rooms
		if hookUser.Hook.ExpectSeconds <= 0 || !access.AcceptsAnnouncements(state, hookUser.Hook.Room) || ctx.Err() != nil {
			continue
		}

		cached := w.hooks[hookUser.Key]
		if cached == nil {
			cached = &watchedHook{lastMessageAt: hookUser.CreatedAt}
		}
		watched[hookUser.Key] = cached

		// Skip the requests if the last known message is recent enough, and no alert needs resolving.
		if cached.hasNoOpenAlert && !isSilent(hookUser.User, cached.lastMessageAt, state.Now) {
			continue
		}
		if err := w.checkHook(ctx, hookUser.User, cached, state.Now); err != nil {
			w.Recorder.cfg.Log.Warn("cannot check whether a hook is silent", "room", hookUser.Hook.Room, "hook", hookUser.Hook.Name, "err", err)
		}
	}
	w.hooks = watched
}

func silenceDeadline(u record.User, lastMessageAt time.Time) time.Time {
	return lastMessageAt.Add(time.Duration(u.Hook.ExpectSeconds) * time.Second)
}

// isSilent reports whether a hook is overdue. Nothing is expected from a revoked one.
func isSilent(u record.User, lastMessageAt, now time.Time) bool {
	return u.Status != bus.Revoked && now.After(silenceDeadline(u, lastMessageAt))
}

// needsUpdate reports whether a new silence alert must be published for hook u. That is the case if the hook has fallen
// silent or recovered since the last alert, or if a reminder is due.
func (a silenceAlert) needsUpdate(u record.User, lastMessageAt, now time.Time) bool {
	if !isSilent(u, lastMessageAt, now) {
		return a.isFiring
	}
	return !a.isFiring || silenceDeadline(u, lastMessageAt).Unix() > a.since.Unix() || now.Sub(a.at) >= silenceReminderInterval
}

// checkHook publishes, repeats or resolves the silence alert for webhook u, which fires if the webhook hasn't posted
// for longer than expected. It updates cached with what it reads from the room.
func (w *SilenceWatcher) checkHook(ctx context.Context, u record.User, cached *watchedHook, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, silenceCheckTimeout)
	defer cancel()
	r := w.Recorder
	topic := "alert.silence." + string(u.Handle)
	cached.hasNoOpenAlert = false
	// Read the last alert first, and the hook's newest message second. If another node has just resolved the alert,
	// this node then also sees the message that caused the resolution, and doesn't fire again.
	stored, err := r.LastMessage(ctx, u.Hook.Room, bus.SystemKey(), topic)
	if err != nil {
		return err
	}
	lastAlert := silenceAlert{at: stored.Time, seq: stored.Sequence}
	alerts := hook.ReadReport(topic, stored.Header.Get(hook.AlertsHeader), stored.Data, nil).Alerts
	if stored.Sequence > 0 && len(alerts) > 0 { // sequence 0 means no message, whose empty text would otherwise parse as an alert
		lastAlert.isFiring = alerts[0].Firing
		lastAlert.since = alerts[0].Since
	}

	newest, err := r.LastMessage(ctx, u.Hook.Room, u.Key, ">")
	if err != nil {
		return err
	}
	if newest.Time.After(cached.lastMessageAt) {
		cached.lastMessageAt = newest.Time
	}

	if lastAlert.needsUpdate(u, cached.lastMessageAt, now) {
		m := newSilenceMessage(u, cached.lastMessageAt, lastAlert, now)
		data, _, report := m.Encode()
		result := r.Publish(ctx, u.Hook.Room, Message{
			Sender: bus.SystemKey(), RateKey: bus.SystemKey(), Topic: topic, Data: data, fromSystem: true,
			Header: nats.Header{protocol.MessageIDHeader: {m.ID}, hook.AlertsHeader: {report}},
		})
		if result.Seq == 0 {
			return bus.E(bus.Unavailable, "cannot store the alert: %s", result.Detail)
		}
		return nil
	}
	cached.hasNoOpenAlert = !lastAlert.isFiring
	return nil
}

// newSilenceMessage builds the firing or resolved alert for hook u, given the previously published alert last. Every
// node computes the same message ID, so duplicates are dropped.
func newSilenceMessage(u record.User, lastMessageAt time.Time, last silenceAlert, now time.Time) hook.Message {
	// Start with the resolved form, and change it below if the hook is silent or revoked.
	name := string(u.Hook.Name)
	status := "RESOLVED"
	alert := hook.Alert{
		ID: fmt.Sprintf("%s (hook=%s)", silenceAlertName, name), Firing: isSilent(u, lastMessageAt, now),
		Name: silenceAlertName, Summary: "hook " + name + " sends again", Severity: "critical", Labels: map[string]string{"hook": name},
		Since: last.since, Until: now,
	}

	switch {
	case alert.Firing:
		status = "FIRING"
		alert.Since = silenceDeadline(u, lastMessageAt)
		alert.Until = time.Time{}
		alert.Summary = fmt.Sprintf("hook %s has sent nothing for %s", name, bus.BriefDuration(alert.Since.Sub(lastMessageAt)))
		alert.Description = "Nothing has arrived since " + lastMessageAt.UTC().Format(time.DateTime) + " UTC."
		if !u.ActiveAt(now) {
			alert.Description += " The hook has expired or is suspended: " + bus.Command("unibusctl hook list %s", u.Hook.Room)
		}
	case u.Status == bus.Revoked:
		alert.Summary = "hook " + name + " was revoked"
	}

	alert.Says = fmt.Sprintf("%s: %s (hook=%s)", silenceAlertName, alert.Summary, name)

	// The text reads like "FIRING NAME: hook backup has sent nothing for 1h (hook=backup)".
	return hook.NewMessage(fmt.Sprintf("%s.%s.%d", u.Handle, strings.ToLower(status), last.seq), status+" "+alert.Says, alert)
}
