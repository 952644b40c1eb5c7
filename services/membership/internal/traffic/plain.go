package traffic

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus/sys"
)

// No service sees the messages of plain rooms, and the server counts none by subject. But all else that users send goes to the
// services. So the plain messages are what users have sent, less what the services have been given. This file reads both
// figures on one server; ledger.go adds up those of all nodes.

const (
	firstListLimit = 64 // connections in the first response
	listGrowth     = 8  // the factor by which a list that was too short is extended
	maxListLimit   = 32768
	// forgetAfter drops a connection whose end was missed. If it is still open, one of its periods is not counted.
	forgetAfter = 24 * time.Hour
)

// userSubjects begin the subjects on which services receive from users: durable rooms, JetStream calls, acks, live requests.
var userSubjects = []string{"room.", "js.", "reply.", "asking."}

// connectionList is a response of /connz.
type connectionList struct {
	ServerID    string       `json:"server_id"`
	Now         time.Time    `json:"now"`
	Connections []connection `json:"connections"`
}

type connection struct {
	CID           uint64     `json:"cid"`
	Start         time.Time  `json:"start"`
	LastActivity  time.Time  `json:"last_activity"`
	Stop          *time.Time `json:"stop"`
	Sent          int64      `json:"in_msgs"`
	Tags          []string   `json:"tags"` // only the auth service gives tags, and only to users
	Subscriptions []struct {
		ID       string `json:"sid"`
		Subject  string `json:"subject"`
		Messages int64  `json:"msgs"`
	} `json:"subscriptions_list_detail"`
}

func (c connection) isUser() bool { return len(c.Tags) > 0 }

type subscriptionID struct {
	cid uint64
	sid string
}

// sender is what was last seen of a user's connection.
type sender struct {
	sent     int64
	seenAt   time.Time
	isClosed bool
}

// Flow is what one server has passed on in one period.
type Flow struct {
	Sent      int64 `json:"sent"`      // by its users
	Delivered int64 `json:"delivered"` // to its services, from the users of any node
}

// flowReader turns the counters of one server's connections into a Flow for each period.
type flowReader struct {
	serverID  string
	beganAt   time.Time // by the server's clock, like readAt
	readAt    time.Time
	senders   map[uint64]sender
	delivered map[subscriptionID]int64
}

// read returns the flow since the last call.
func (r *flowReader) read(ctx context.Context, monitor Monitor) (Flow, error) {
	open, err := listSince(ctx, monitor, "state=open&sort=last", r.readAt)
	if err != nil {
		return Flow{}, err
	}
	closed, err := listSince(ctx, monitor, "state=closed&sort=stop", r.readAt)
	if err != nil {
		return Flow{}, err
	}
	delivered, err := readDeliveries(ctx, monitor, open.Connections)
	if err != nil {
		return Flow{}, err
	}
	open.Connections = append(open.Connections, closed.Connections...)
	return r.advance(open, delivered), nil
}

func (r *flowReader) advance(list connectionList, delivered map[subscriptionID]int64) Flow {
	if list.ServerID != r.serverID { // a new server counts from 0, and uses the same numbers for its connections
		*r = flowReader{serverID: list.ServerID, beganAt: list.Now, senders: map[uint64]sender{}, delivered: delivered}
	}
	flow := Flow{Sent: r.advanceSenders(list), Delivered: r.advanceDeliveries(list, delivered)}
	r.readAt = list.Now
	return flow
}

// advanceSenders returns how many messages users have sent since the last reading.
func (r *flowReader) advanceSenders(list connectionList) (sent int64) {
	for _, c := range list.Connections {
		if !c.isUser() {
			continue
		}
		before, isKnown := r.senders[c.CID]
		hadEnded := c.Stop != nil && !c.Stop.After(r.readAt) // the previous reading has counted it, and may have forgotten it since
		isNew := c.Start.After(r.beganAt) && !hadEnded
		if isKnown || isNew {
			sent += max(0, c.Sent-before.sent)
		}
		r.senders[c.CID] = sender{sent: c.Sent, seenAt: list.Now, isClosed: c.Stop != nil}
	}
	maps.DeleteFunc(r.senders, func(_ uint64, s sender) bool {
		hasLeftList := s.isClosed && s.seenAt.Before(list.Now)
		return hasLeftList || list.Now.Sub(s.seenAt) > forgetAfter
	})
	return sent
}

// advanceDeliveries returns how many messages services have been given since the last reading.
func (r *flowReader) advanceDeliveries(list connectionList, delivered map[subscriptionID]int64) (added int64) {
	for id, n := range delivered {
		added += max(0, n-r.delivered[id])
	}
	// A service that was idle is not listed, and still has its counters.
	maps.DeleteFunc(r.delivered, func(id subscriptionID, _ int64) bool {
		_, exists := delivered[id]
		return !exists && slices.ContainsFunc(list.Connections, func(c connection) bool { return c.CID == id.cid })
	})
	maps.Copy(r.delivered, delivered)
	return added
}

// listSince returns at least the connections to the rooms that were active or have ended since a time. query sorts them newest
// first, so that thousands of idle hosts cost little. The first call, with a zero time, lists all.
func listSince(ctx context.Context, monitor Monitor, query string, since time.Time) (list connectionList, err error) {
	for limit := firstListLimit; ; limit *= listGrowth {
		list = connectionList{}
		err := monitor.Read(ctx, fmt.Sprintf("/connz?auth=true&acc=%s&limit=%d&%s", sys.UserAccount, limit, query), &list)
		if err != nil || len(list.Connections) < limit || limit >= maxListLimit {
			return list, err
		}
		oldest := list.Connections[limit-1]
		if oldest.Stop != nil {
			oldest.LastActivity = *oldest.Stop
		}
		if oldest.LastActivity.Before(since) {
			return list, nil
		}
	}
}

// readDeliveries returns how many messages each subscription of a service has got from users.
func readDeliveries(ctx context.Context, monitor Monitor, open []connection) (map[subscriptionID]int64, error) {
	delivered := map[subscriptionID]int64{}
	for _, c := range open {
		if c.isUser() {
			continue
		}
		var detail connectionList
		// Without acc, the server copies its map of all connections, under a lock that every login needs.
		if err := monitor.Read(ctx, fmt.Sprintf("/connz?subs=detail&acc=%s&cid=%d", sys.UserAccount, c.CID), &detail); err != nil {
			return nil, err
		}
		for _, service := range detail.Connections {
			for _, s := range service.Subscriptions {
				if slices.ContainsFunc(userSubjects, func(prefix string) bool { return strings.HasPrefix(s.Subject, prefix) }) {
					delivered[subscriptionID{c.CID, s.ID}] = s.Messages
				}
			}
		}
	}
	return delivered, nil
}
