package messaging

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// MaxAlertHistory is the maximum number of recent messages that are replayed to rebuild a room's alert state.
const MaxAlertHistory = 100_000

// ReplayAlerts rebuilds a durable room's alert state by replaying its messages up to sequence number last. It reads at most
// MaxAlertHistory messages; isComplete is false if older ones were skipped. timeout limits each request.
func ReplayAlerts(
	ctx context.Context, api *client.Client, r *client.Room, last uint64, timeout time.Duration,
) (state *alerts.State, isComplete bool, err error) {
	reqCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// The caller has already determined the sequence number last, so a member list fetched now includes the sender of
	// every message up to it.
	memberList, err := api.Members(reqCtx, r.ID(), true /* include former members */)
	if err != nil {
		return nil, false, err
	}
	members := map[bus.UserKey]bus.MemberInfo{}
	for _, m := range memberList {
		members[m.SignPub] = m
	}

	// Skip the messages beyond the limit, and find out whether the room still has any of those.
	state = &alerts.State{}
	isComplete = true
	after := uint64(0)
	if last > MaxAlertHistory {
		skipped, err := r.Skipped(reqCtx)
		if err != nil {
			return nil, false, err
		}
		after = skipped.StepBack(last, MaxAlertHistory)

		oldest, _, err := api.Messages(reqCtx, r.ID(), client.MessageQuery{Limit: 1})
		if err != nil {
			return nil, false, err
		}
		isComplete = len(oldest) == 0 || oldest[0].Seq > after
	}

	for after < last {
		reqCtx, cancel := context.WithTimeout(ctx, timeout)
		page, _, err := r.HistoryPage(reqCtx, client.MessageQuery{After: after, Limit: maxHistoryPage})
		cancel()
		if err != nil {
			return nil, false, err
		}
		if len(page) == 0 {
			break
		}
		for _, m := range page {
			after = m.Seq
			if m.Seq <= last && alerts.IsRelevant(m.Topic, members[m.Sender]) {
				state.Apply(m, members[m.Sender])
			}
		}
	}
	return state, isComplete, nil
}

// loadAlerts returns the current alert state of a room. now returns the estimated time of the cluster.
func (s *Session) loadAlerts(ctx context.Context, r *client.Room, now func() time.Time) (*alerts.State, error) {
	if err := requireAlertRoom(r); err != nil {
		return nil, err
	}

	reqCtx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	next, _, err := r.Cursor(reqCtx, client.FromNow()) // the sequence number that the room's next message will get
	if err != nil {
		return nil, err
	}

	state, isComplete, err := ReplayAlerts(ctx, s.API, r, next-1, dialog.ChangeTimeout)
	if err != nil {
		return nil, err
	}
	if !isComplete {
		s.Infof("WARNING: only the newest %d messages of room %s were read, so older alerts are missing", MaxAlertHistory, r.ID())
	}

	// Call now last, because the responses above update its estimate.
	state.Expire(now())
	return state, nil
}

// requireAlertRoom returns an error unless r stores its full message history, from which alerts are computed.
func requireAlertRoom(r *client.Room) error {
	switch {
	case r.IsState():
		return bus.E(bus.Conflict, "room %s stores only the latest message of each topic, so it has no alerts", r.ID()).
			WithRoomReason(bus.ReasonNotDurable, r.ID())
	case r.Durable():
		return nil
	}
	return bus.E(bus.Conflict, "room %s is not durable (it stores no messages), so it has no alerts", r.ID()).
		WithRoomReason(bus.ReasonNotDurable, r.ID()).WithHint("unibusctl room set %s --durable", r.ID())
}

// ListAlerts returns the open alerts of each room. now returns the estimated time of the cluster.
func (s *Session) ListAlerts(ctx context.Context, rooms []bus.RoomID, now func() time.Time) (map[bus.RoomID][]alerts.Alert, error) {
	open := map[bus.RoomID][]alerts.Alert{}
	if len(rooms) == 0 {
		return open, nil
	}

	conn, err := s.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	for _, id := range rooms {
		r, err := s.openRoom(ctx, conn, id)
		if err != nil {
			return nil, err
		}
		if r.IsState() {
			continue // a state room keeps only each topic's latest message, so it has no alerts
		}
		state, err := s.loadAlerts(ctx, r, now)
		if err != nil {
			return nil, err
		}
		open[id] = state.Open()
	}
	return open, nil
}

// AlertChange is the result of ChangeAlerts: the affected alerts, and the sequence number of the last message that records the
// action.
type AlertChange struct {
	Alerts []alerts.Alert
	Seq    uint64
}

// ChangeAlerts applies act, such as an acknowledgement, to alerts in room id. choose selects them from the room's open alerts.
func (s *Session) ChangeAlerts(
	ctx context.Context, id bus.RoomID, act alerts.Action, now func() time.Time, choose func([]alerts.Alert) ([]alerts.Alert, error),
) (change AlertChange, err error) {
	err = s.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		state, err := s.loadAlerts(ctx, r, now)
		if err != nil {
			return err
		}

		if change.Alerts, err = choose(state.Open()); err != nil {
			return err
		}

		ctx, cancel := s.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()
		change.Seq, err = PublishAll(ctx, r, state.Messages(act, change.Alerts))
		return err
	})
	return change, err
}

// PublishAll publishes messages one after the other, and returns the sequence number of the last one.
func PublishAll(ctx context.Context, r *client.Room, all []client.OutgoingMessage) (seq uint64, err error) {
	for _, m := range all {
		if seq, err = r.PublishAsync(ctx, m).Wait(ctx); err != nil {
			return 0, err
		}
	}
	return seq, nil
}

// PublishAlert publishes out, a message with the topic "alert", to a room and returns the alert that it raises.
func (s *Session) PublishAlert(ctx context.Context, id bus.RoomID, out client.OutgoingMessage) (alerts.Alert, error) {
	m := client.Message{Room: id, Topic: out.Topic, Header: out.Header, Data: out.Data}
	err := s.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) (err error) {
		if err := requireAlertRoom(r); err != nil {
			return err
		}

		ctx, cancel := s.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()
		m.Seq, err = r.PublishAsync(ctx, out).Wait(ctx)
		return err
	})

	// Build the alert locally, in the same way as the room's readers will.
	firing, _ := alerts.Reported(m, alerts.ReadReport(m, false /* fromHook */))
	return firing[0], err
}
