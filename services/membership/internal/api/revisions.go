package api

import (
	"context"
	"crypto/rand"
	"net/http"
	"strconv"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/services/membership/internal/api/route"
)

// auditRevisionTimeout keeps an audit log without a leader from delaying the other marks for long.
const auditRevisionTimeout = time.Second

// accessMarker issues bus.Revisions.Access. The marks are random, so they reveal neither when something expires nor how
// much was written, and no two nodes share one. The zero value is ready to use, and it is safe for concurrent use.
type accessMarker struct {
	mu         sync.Mutex
	mark       string
	revision   uint64
	nextExpiry time.Time // zero if nothing will expire
}

// markOf returns the previous mark, unless a record has been written or has expired since.
func (m *accessMarker) markOf(state access.State) string {
	m.mu.Lock()
	defer m.mu.Unlock()

	revision := access.NewestRevision(state)
	hasExpired := !m.nextExpiry.IsZero() && !state.Now.Before(m.nextExpiry)
	if m.mark == "" || revision != m.revision || hasExpired {
		m.mark = rand.Text()
		m.revision = revision
		m.nextExpiry = access.NextExpiry(state)
	}
	return m.mark
}

type revisionsAnswer struct {
	Revisions bus.Revisions `json:"revisions"`
}

func (a *api) getRevisions(ctx context.Context, c *caller, _ *emptyRequest) (revisionsAnswer, error) {
	revisions := bus.Revisions{Access: a.accessMarker.markOf(c.state), Connections: a.presence.Revision()}

	ctx, cancel := context.WithTimeout(ctx, auditRevisionTimeout)
	defer cancel()
	if last, err := audit.LastSequence(ctx, c.admin.Conn); err == nil { // otherwise the empty mark says that it is unknown
		revisions.Audit = strconv.FormatUint(last, 10)
	}
	return revisionsAnswer{revisions}, nil
}

// revisionOperations returns the route that tells a client when to read a list again.
func revisionOperations() []operation {
	return []operation{
		queryOperation(route.Spec{
			ID: "showRevisions", Method: http.MethodGet, Path: "/v1/revisions", Tag: "users", Summary: "Check whether lists have changed",
			Detail: "Returns a mark for each kind of data. Read the marks before a list, poll them, and read the list again when " +
				"they differ. A mark may also change for other reasons, such as when another node responds.",
			Response: revisionsAnswer{bus.Revisions{Access: "K5ZQ2M7XW4TB6RJD3NVYHC2AFE", Audit: "4711", Connections: "P3GXL6WQ2ZC7MNRT5BKDYV4HJA.0.96"}},
		}, meShow, (*api).getRevisions),
	}
}
