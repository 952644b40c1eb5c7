package ui

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// attentionItem is a problem that isn't about a node, with the page that shows more.
type attentionItem struct {
	finding
	Subject string     `json:"subject"`        // empty if the finding's text is a whole sentence
	Page    string     `json:"page"`           // the part of its address after #/
	User    bus.Handle `json:"user,omitempty"` // the user whose name starts the sentence
}

// attention is the overview page's list of problems with queues, consumers and accounts.
type attention struct {
	Items      []attentionItem `json:"items"`   // the worst first
	Omitted    int             `json:"omitted"` // how many more there are
	IsComplete bool            `json:"complete"`
	Unknown    []string        `json:"unknown"` // what could not be checked
}

// loadQueueAttention returns the problems of queues and consumers.
func (s *server) loadQueueAttention(ctx context.Context) (any, error) {
	page, err := s.loadQueuesPage(ctx)
	return queueAttention(page), err
}

// queueAttention lists the problems of the queues and consumers in page, for the overview.
func queueAttention(page queuesPage) attention {
	out := attention{Items: []attentionItem{}, IsComplete: page.Unread == 0, Unknown: []string{}} // Unread counts the rooms that haven't been polled yet
	for _, q := range page.Queues {
		out.add(q.Finding, fmt.Sprintf("Queue %s of %s", q.Name, q.Room), fmt.Sprintf("queues/%s/%s", q.Room, q.Name))
	}
	for _, c := range page.Consumers {
		out.add(c.Finding, fmt.Sprintf("Consumer %s of %s in %s", c.Name, cmp.Or(string(c.Handle), c.NKey), c.Room), "queues")
	}
	if len(page.Failed) > 0 {
		out.Unknown = append(out.Unknown, "The queues of "+wording.Pluralize(len(page.Failed), "room")+" cannot be read.")
	}
	return out
}

// add appends f as a problem of subject, with a link to page. It does nothing if f is the zero value.
func (a *attention) add(f finding, subject, page string) {
	if f != (finding{}) {
		a.Items = append(a.Items, attentionItem{finding: f, Subject: subject, Page: page})
	}
}

// countForeignRooms returns the number of rooms that may have queues, but that the user isn't a member of. Only members
// can see queues, so an admin's overview must say what it leaves out.
func (s *server) countForeignRooms(ctx context.Context) (any, error) {
	all, err := s.API.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return nil, err
	}

	joinedRooms, err := s.manager.queueRooms()
	count := 0
	for _, r := range all {
		mayHaveQueues := r.Status == bus.RoomActive && r.Retention != nil && !r.Retention.State && !r.Encrypted
		if mayHaveQueues && !slices.ContainsFunc(joinedRooms, func(g bus.RoomGrant) bool { return g.Room == r.Room }) {
			count++
		}
	}
	return map[string]int{"rooms": count}, err
}
