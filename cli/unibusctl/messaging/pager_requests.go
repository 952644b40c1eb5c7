package messaging

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// requestsPollInterval is how often the pager polls for access requests.
const requestsPollInterval = 3 * time.Second

// watchRequests polls the access requests for the pager's rooms, and sends them to c.requests.
func (c *pager) watchRequests(ctx context.Context) {
	for ctx.Err() == nil {
		reqCtx, cancel := context.WithTimeout(ctx, membersTimeout)
		all, err := c.API.AccessRequests(reqCtx, "")
		cancel()
		if err == nil { // on error, keep the previous list
			select {
			case c.requests <- all:
			case <-ctx.Done():
			}
		}
		select {
		case <-time.After(requestsPollInterval):
		case <-ctx.Done():
		}
	}
}

// publishRequests publishes access requests in the alert room, so that they are paged like alerts. It does not
// repeat a message that is still in flight.
func (c *pager) publishRequests(ctx context.Context, all []bus.AccessRequestInfo) {
	for _, m := range c.state.RequestMessages(all, func(id bus.RoomID) []string { return c.ownersOf(ctx, id) }) {
		if !c.publishedRequests[m.Topic] {
			c.publishedRequests[m.Topic] = true
			c.room.PublishAsync(context.WithoutCancel(ctx), m)
		}
	}
}

// ownersOf returns the owners of a room who can be paged, or the cached list if the API fails.
func (c *pager) ownersOf(ctx context.Context, id bus.RoomID) []string {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout)
	defer cancel()
	if all, err := c.API.Members(ctx, id, false); err == nil {
		c.owners[id] = nil
		for _, m := range all {
			if m.Role == bus.Owner && c.canPage(m.SignPub) {
				c.owners[id] = append(c.owners[id], string(m.Handle))
			}
		}
	}
	return c.owners[id]
}

// recipients returns whom to page, given the users on call. An access request pages the owners of its room,
// because only they can approve it. If no owner can be paged, the users on call are paged instead.
func (c *pager) recipients(ctx context.Context, onCall []string) (who []string) {
	needsOnCall := false
	for _, a := range c.state.Unacked() {
		owners := []string{}
		if a.Room != "" {
			owners = c.ownersOf(ctx, a.Room)
		}
		needsOnCall = needsOnCall || len(owners) == 0
		who = append(who, owners...)
	}
	if needsOnCall {
		who = append(who, onCall...)
	}
	slices.Sort(who)
	return slices.Compact(who)
}
