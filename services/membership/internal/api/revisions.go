package api

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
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

// markConcealer turns counters into marks that show only whether they have changed. Any user may read the marks, and the
// counters would tell them how many logins and denials other accounts have. The zero value is ready to use, and it is safe
// for concurrent use.
type markConcealer struct {
	once sync.Once
	key  string
}

// conceal returns the mark for a counter, or "" if the counter is unknown.
func (c *markConcealer) conceal(counter string) string {
	if counter == "" {
		return ""
	}
	c.once.Do(func() { c.key = rand.Text() })
	mac := hmac.New(sha256.New, []byte(c.key))
	mac.Write([]byte(counter))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

type revisionsAnswer struct {
	Revisions bus.Revisions `json:"revisions"`
}

func (a *api) getRevisions(ctx context.Context, c *caller, _ *emptyRequest) (revisionsAnswer, error) {
	revisions := bus.Revisions{Access: a.accessMarker.markOf(c.state), Connections: a.marks.conceal(a.presence.Revision())}

	ctx, cancel := context.WithTimeout(ctx, auditRevisionTimeout)
	defer cancel()
	if last, err := audit.LastSequence(ctx, c.admin.Conn); err == nil { // otherwise the empty mark says that it is unknown
		revisions.Audit = a.marks.conceal(strconv.FormatUint(last, 10))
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
			Response: revisionsAnswer{bus.Revisions{
				Access: "K5ZQ2M7XW4TB6RJD3NVYHC2AFE", Audit: "9f2c41d07be35a86c1e4f7b2083d6a95",
				Connections: "5b0e7a3c92f1d648e0a7c53b1f8d2946",
			}},
		}, meShow, (*api).getRevisions),
	}
}
