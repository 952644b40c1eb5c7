package presence

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
)

// The membership services fetch each other's ledgers on these subjects, which end in the ID of the request. They have the
// form unibus.ask.*.*, which accounts.conf allows.
const (
	requestPrefix  = "unibus.ask.presence."
	responsePrefix = "unibus.ask.sightings."
)

const (
	// sightingsPerPage keeps a page well below the maximum message size.
	sightingsPerPage = 5000
	// maxPendingPages is how many pages may wait to be merged.
	maxPendingPages = 256
)

// cursor says how much of a peer's ledger this node has merged.
type cursor struct {
	Boot    string `json:"boot"` // identifies the peer's process, because versions restart with each process
	Version uint64 `json:"version"`
}

// ledgerRequest asks all other nodes for the changes of their ledgers.
type ledgerRequest struct {
	Node    string            `json:"node"`
	Cursors map[string]cursor `json:"cursors"` // by node
}

// ledgerPage is one part of a node's response. Only the last has the observed periods and the cursor.
type ledgerPage struct {
	snapshot
	Node   string  `json:"node"`
	Index  int     `json:"index"`
	Cursor *cursor `json:"cursor,omitempty"`
}

// handleLedgerRequest responds to another node's request for this node's presence records, with the changes that it
// hasn't fetched yet.
func (t *Tracker) handleLedgerRequest(m *nats.Msg) {
	var request ledgerRequest
	if json.Unmarshal(m.Data, &request) != nil || request.Node == t.cfg.Node {
		return
	}

	for _, page := range t.pagesAfter(request.Cursors[t.cfg.Node]) {
		if body, err := json.Marshal(page); err == nil {
			// If this fails, the requester times out.
			_ = t.cfg.Conn.Publish(responsePrefix+strings.TrimPrefix(m.Subject, requestPrefix), body)
		}
	}
}

// pagesAfter returns the changes to this node's presence ledger (when each user was last seen) since a peer's cursor c,
// split into at least one page. Only the last page has the new cursor, and the periods during which presence was
// observed.
func (t *Tracker) pagesAfter(c cursor) (pages []ledgerPage) {
	if c.Boot != t.processID { // Boot identifies the process whose versions the cursor counts
		c.Version = 0 // this node has restarted since, so send everything
	}
	changes, version := t.ledger.changesAfter(c.Version)

	seen := map[string]int64{}
	for nkey, at := range changes.Seen {
		seen[nkey] = at
		if len(seen) == sightingsPerPage {
			pages = append(pages, ledgerPage{Seen: seen, Node: t.cfg.Node, Index: len(pages)})
			seen = map[string]int64{}
		}
	}

	return append(pages, ledgerPage{snapshot{seen, changes.Observed}, t.cfg.Node, len(pages), &cursor{t.processID, version}})
}

// fetchLedgers asks the other nodes for their new presence records, and merges those into the local ledger. It returns
// the nodes whose response was still incomplete when ctx expired. The caller must hold the survey lock.
func (t *Tracker) fetchLedgers(ctx context.Context, nodes []string) (pending []string) {
	pending = slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == t.cfg.Node })

	requestID := rand.Text()
	responses := make(chan *nats.Msg, maxPendingPages)
	sub, err := t.cfg.Conn.ChanSubscribe(responsePrefix+requestID, responses)
	if err != nil {
		return pending
	}
	defer func() { _ = sub.Unsubscribe() }()

	body, err := json.Marshal(ledgerRequest{t.cfg.Node, t.cursors})
	if err != nil || t.cfg.Conn.Publish(requestPrefix+requestID, body) != nil {
		return pending
	}

	nextPageIndex := map[string]int{} // the index of each node's next page
	for len(pending) > 0 {
		select {
		case <-ctx.Done():
			return pending
		case m := <-responses:
			var page ledgerPage
			if json.Unmarshal(m.Data, &page) != nil || page.Index != nextPageIndex[page.Node] {
				continue // after a lost page, the node's response stays incomplete
			}

			nextPageIndex[page.Node]++
			t.ledger.merge(page.snapshot)
			if page.Cursor != nil { // the last page
				t.cursors[page.Node] = *page.Cursor
				pending = slices.DeleteFunc(pending, func(n string) bool { return n == page.Node })
			}
		}
	}
	return pending
}
