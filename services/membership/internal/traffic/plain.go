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
// services of their node. So the plain ones are what users have sent, less what those services have been given.

const (
	firstListLimit, maxListLimit = 64, 32768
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

// plainCounter counts the messages of all plain rooms on one server.
type plainCounter struct {
	serverID  string
	beganAt   time.Time // by the server's clock, like countedAt
	countedAt time.Time
	senders   map[uint64]sender
	delivered map[subscriptionID]int64
	// debt is what services have been given beyond what users have sent. Services are read later, so it belongs to the next period.
	debt int64
}

// count returns the number of messages since the last call.
func (p *plainCounter) count(ctx context.Context, monitor Monitor) (int64, error) {
	open, err := listSince(ctx, monitor, "state=open&sort=last", p.countedAt)
	if err != nil {
		return 0, err
	}
	closed, err := listSince(ctx, monitor, "state=closed&sort=stop", p.countedAt)
	if err != nil {
		return 0, err
	}
	delivered, err := readDeliveries(ctx, monitor, open.Connections)
	if err != nil {
		return 0, err
	}
	open.Connections = append(open.Connections, closed.Connections...)
	return p.advance(open, delivered), nil
}

func (p *plainCounter) advance(list connectionList, delivered map[subscriptionID]int64) int64 {
	if list.ServerID != p.serverID { // a new server counts from 0, and uses the same numbers for its connections
		*p = plainCounter{serverID: list.ServerID, beganAt: list.Now, senders: map[uint64]sender{}, delivered: delivered}
	}
	var balance int64
	for _, c := range list.Connections {
		if len(c.Tags) == 0 {
			continue
		}
		before, isKnown := p.senders[c.CID]
		since := p.beganAt
		if c.Stop != nil {
			since = p.countedAt // an older one was counted, and may be forgotten
		}
		isNew := c.Start.After(p.beganAt) && (c.Stop == nil || c.Stop.After(since))
		if isKnown || isNew {
			balance += max(0, c.Sent-before.sent)
		}
		p.senders[c.CID] = sender{sent: c.Sent, seenAt: list.Now, isClosed: c.Stop != nil}
	}
	maps.DeleteFunc(p.senders, func(_ uint64, s sender) bool {
		return (s.isClosed && s.seenAt.Before(list.Now)) || list.Now.Sub(s.seenAt) > forgetAfter
	})
	for id, n := range delivered {
		balance -= max(0, n-p.delivered[id])
	}
	// A service that was idle is not listed, and still has its counters.
	maps.DeleteFunc(p.delivered, func(id subscriptionID, _ int64) bool {
		_, exists := delivered[id]
		return !exists && slices.ContainsFunc(list.Connections, func(c connection) bool { return c.CID == id.cid })
	})
	maps.Copy(p.delivered, delivered)
	p.countedAt = list.Now
	count := max(0, balance-p.debt)
	p.debt = max(0, -balance) // not for longer: a service may also serve the users of another node
	return count
}

// listSince returns at least the connections to the rooms that were active or have ended since a time. query sorts them newest
// first, so that thousands of idle hosts cost little. The first call, with a zero time, lists all.
func listSince(ctx context.Context, monitor Monitor, query string, since time.Time) (list connectionList, err error) {
	for limit := firstListLimit; ; limit *= 8 {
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
		if len(c.Tags) > 0 {
			continue
		}
		var detail connectionList
		if err := monitor.Read(ctx, fmt.Sprintf("/connz?subs=detail&cid=%d", c.CID), &detail); err != nil {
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
