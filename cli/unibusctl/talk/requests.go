package talk

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// requestsPollInterval is how often the pager polls for access requests.
const askRequests = 3 * time.Second

// watchRequests polls the access requests for the pager's rooms, and sends them to c.requests.
func (c *caller) watchRequests(ctx context.Context) {
	for ctx.Err() == nil {
		within, cancel := context.WithTimeout(ctx, askMembers)
		all, err := client.AccessRequests{API: c.API}.List(within, "")
		cancel()
		if err == nil { // on error, keep the previous list
			select {
			case c.requests <- all:
			case <-ctx.Done():
			}
		}
		select {
		case <-time.After(askRequests):
		case <-ctx.Done():
		}
	}
}

// publishRequests publishes access requests in the alert room, so that they are paged like alerts. It does not
// repeat a message that is still in flight.
func (c *caller) tellRequests(ctx context.Context, all []bus.AccessRequestInfo) {
	for _, m := range c.state.RequestMessages(all, func(id bus.RoomID) []string { return c.ownersOf(ctx, id) }) {
		if !c.told[m.Topic] {
			c.told[m.Topic] = true
			c.room.Send(context.WithoutCancel(ctx), m)
		}
	}
}

// ownersOf returns the owners of a room who can be paged, or the cached list if the API fails.
func (c *caller) ownersOf(ctx context.Context, id bus.RoomID) []string {
	ctx, cancel := context.WithTimeout(ctx, askMembers)
	defer cancel()
	if all, err := c.API.Members(ctx, id, false); err == nil {
		c.owners[id] = nil
		for _, m := range all {
			if m.Role == bus.Owner && c.may(m.SignPub) {
				c.owners[id] = append(c.owners[id], string(m.Handle))
			}
		}
	}
	return c.owners[id]
}

// recipients returns whom to page, given the users on call. An access request pages the owners of its room,
// because only they can approve it. If no owner can be paged, the users on call are paged instead.
func (c *caller) withOwners(ctx context.Context, duty []string) (who []string) {
	others := false
	for _, a := range c.state.Unacked() {
		owners := []string{}
		if a.Room != "" {
			owners = c.ownersOf(ctx, a.Room)
		}
		others = others || len(owners) == 0
		who = append(who, owners...)
	}
	if others {
		who = append(who, duty...)
	}
	slices.Sort(who)
	return slices.Compact(who)
}
