package callout

import (
	"errors"
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// auditRecorder is an Auditor that keeps the entries.
type auditRecorder struct{ entries []bus.AuditEntry }

func (r *auditRecorder) RecordAsync(e bus.AuditEntry) { r.entries = append(r.entries, e) }

// TestDecisionsAreAudited: each answer gives one entry with its reason and the
// proven key. An unanswered request gives none.
func TestDecisionsAreAudited(t *testing.T) {
	g := newServiceFixture(t)
	recorder := &auditRecorder{}
	g.service.cfg.Audit = recorder
	alice := g.access(t).User.Key.NKey()
	entry := func(user, result, reason string, code bus.Code) bus.AuditEntry {
		return bus.AuditEntry{
			At: testTime, Kind: bus.AuditConnect, Action: "connect", Actor: user, User: user, From: "192.0.2.7",
			Result: result, Code: code, Detail: reason,
		}
	}
	tells, barrier := g.lookup, g.barrier
	status := func(s bus.Status) {
		a := g.access(t)
		a.User.Status = s
		g.lookup = func() (*access.Access, error) { return a, nil }
		g.barrier = func() error { return nil }
	}
	for _, c := range []struct {
		name  string
		given func(p *requestParts)
		want  []bus.AuditEntry
	}{
		{"admitted", func(*requestParts) {}, []bus.AuditEntry{entry(alice, "allow", "active", "")}},
		{"suspended", func(*requestParts) { status(bus.Suspended) }, []bus.AuditEntry{entry(alice, "deny", "suspended", bus.Forbidden)}},
		{"revoked", func(*requestParts) { status(bus.Revoked) }, []bus.AuditEntry{entry(alice, "deny", "revoked", bus.Forbidden)}},
		{"unreadable", func(*requestParts) {
			g.lookup = func() (*access.Access, error) { return nil, errors.New("bad record") }
			g.barrier = func() error { return nil }
		}, []bus.AuditEntry{entry(alice, "deny", "broken_record", bus.Internal)}},
		{"unknown", func(*requestParts) {
			g.lookup = func() (*access.Access, error) { return nil, nil }
			g.barrier = func() error { return nil }
		}, []bus.AuditEntry{entry(alice, "deny", "unknown", bus.Unauthenticated)}},
		// The request proves no key, so it gets no entry.
		{"not proven", func(p *requestParts) { p.natsClaim("connect_opts")["sig"] = "AAAA" }, nil},
		{"not known", func(*requestParts) {
			g.lookup = func() (*access.Access, error) { return nil, nil }
			g.barrier = func() error { return errors.New("no quorum") }
		}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			recorder.entries, g.lookup, g.barrier = nil, tells, barrier
			p := g.requestParts(t)
			p.natsClaim("client_info")["host"] = "192.0.2.7"
			c.given(p)
			g.handleAndWait(t, g.newJob(p.message(t)))
			if !slices.Equal(recorder.entries, c.want) {
				t.Errorf("noted %+v, want %+v", recorder.entries, c.want)
			}
		})
	}
}
