package traffic

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// No service sees the messages of plain (non-durable) rooms, and nats-server doesn't count messages by subject. But
// everything else that users send goes to unibus's services. So the plain messages are what users have sent, minus what
// the services have received. This file reads both numbers on one server; ledger.go adds up those of all nodes.

const (
	firstListLimit = 64 // connections in the first response
	listGrowth     = 8  // the factor by which a list that was too short is extended
	maxListLimit   = 32768
	// forgetAfter is when an unseen connection is dropped, in case its close was missed. If it is still open, one of
	// its periods is not counted.
	forgetAfter = 24 * time.Hour
)

// userSubjects lists the prefixes of the subjects on which services receive from users: durable rooms, JetStream calls,
// acks and live requests.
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

// sender is the last known state of a user's connection.
type sender struct {
	sent     int64
	seenAt   time.Time
	isClosed bool
}

// Flow counts the messages that passed through one server in one period.
type Flow struct {
	Sent      int64 `json:"sent"`      // by its users
	Delivered int64 `json:"delivered"` // to its services, from the users of any node
}

// flowReader turns the counters of one server's connections into a Flow for each period.
type flowReader struct {
	serverID    string
	firstReadAt time.Time // by the server's clock, like lastReadAt
	lastReadAt  time.Time
	senders     map[uint64]sender
	delivered   map[subscriptionID]int64
}

// read returns how many messages users have sent to the local server since the last call, and how many it has delivered
// to unibus's services.
func (r *flowReader) read(ctx context.Context, monitor Monitor) (Flow, error) {
	open, err := listSince(ctx, monitor, "state=open&sort=last", r.lastReadAt)
	if err != nil {
		return Flow{}, err
	}
	closed, err := listSince(ctx, monitor, "state=closed&sort=stop", r.lastReadAt)
	if err != nil {
		return Flow{}, err
	}

	delivered, err := readDeliveries(ctx, monitor, open.Connections)
	if err != nil {
		return Flow{}, err
	}

	open.Connections = append(open.Connections, closed.Connections...)
	return r.update(open, delivered), nil
}

// update stores the server's latest counters, and returns the flow since the previous reading.
func (r *flowReader) update(list connectionList, delivered map[subscriptionID]int64) Flow {
	if list.ServerID != r.serverID { // a restarted server counts from 0, and reuses connection IDs
		*r = flowReader{serverID: list.ServerID, firstReadAt: list.Now, senders: map[uint64]sender{}, delivered: delivered}
	}
	flow := Flow{Sent: r.updateSenders(list), Delivered: r.updateDeliveries(list, delivered)}
	r.lastReadAt = list.Now
	return flow
}

// updateSenders returns how many messages the users' connections have sent since the last reading. list is the server's
// list of open and recently closed connections, each with its total so far. Those totals are saved in r.senders for the
// next reading.
func (r *flowReader) updateSenders(list connectionList) (sent int64) {
	for _, c := range list.Connections {
		if !c.isUser() {
			continue
		}

		// For a connection that we have seen before, count the increase. For an unknown one, previous.sent is 0, so its
		// whole total would count. That is right unless:
		//   - It was open before our very first reading, so its total includes older messages.
		//   - It closed before the last reading, so it was counted then, and we have forgotten it since.
		previous, wasSeenBefore := r.senders[c.CID]
		wasAlreadyClosed := c.Stop != nil && !c.Stop.After(r.lastReadAt)
		startsFromZero := c.Start.After(r.firstReadAt) && !wasAlreadyClosed
		if wasSeenBefore || startsFromZero {
			sent += max(0, c.Sent-previous.sent)
		}
		r.senders[c.CID] = sender{sent: c.Sent, seenAt: list.Now, isClosed: c.Stop != nil}
	}

	// Forget the closed connections that the server no longer lists, and any that haven't been listed for a long time.
	maps.DeleteFunc(r.senders, func(_ uint64, s sender) bool {
		hasLeftList := s.isClosed && s.seenAt.Before(list.Now)
		return hasLeftList || list.Now.Sub(s.seenAt) > forgetAfter
	})
	return sent
}

// updateDeliveries stores the message counters of the services' subscriptions, and returns how many messages they have
// received since the last reading. list holds the connections that were recently active or closed.
func (r *flowReader) updateDeliveries(list connectionList, delivered map[subscriptionID]int64) (added int64) {
	for id, n := range delivered {
		added += max(0, n-r.delivered[id])
	}
	// Forget a subscription that is missing from delivered only if its connection is in list. An idle service isn't
	// listed, but its subscriptions still exist.
	maps.DeleteFunc(r.delivered, func(id subscriptionID, _ int64) bool {
		_, exists := delivered[id]
		return !exists && slices.ContainsFunc(list.Connections, func(c connection) bool { return c.CID == id.cid })
	})
	maps.Copy(r.delivered, delivered)
	return added
}

// listSince returns the connections in the rooms account that were active or closed after since, and possibly older
// ones. query must sort them newest first, so that thousands of idle hosts cost little. A zero since lists all, up to
// maxListLimit.
func listSince(ctx context.Context, monitor Monitor, query string, since time.Time) (list connectionList, err error) {
	// Ask for longer and longer lists, until one is complete or reaches back far enough.
	for limit := firstListLimit; ; limit *= listGrowth {
		list = connectionList{}
		err := monitor.Read(ctx, fmt.Sprintf("/connz?auth=true&acc=%s&limit=%d&%s", sys.UserAccount, limit, query), &list)
		if err != nil || len(list.Connections) < limit || limit >= maxListLimit {
			return list, err
		}

		// Closed connections are sorted by the time at which they stopped.
		oldest := list.Connections[limit-1]
		if oldest.Stop != nil {
			oldest.LastActivity = *oldest.Stop
		}
		if oldest.LastActivity.Before(since) {
			return list, nil
		}
	}
}

// readDeliveries returns how many messages each subscription of a unibus service has received from users. open lists
// the connections to examine; those of users are skipped.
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
