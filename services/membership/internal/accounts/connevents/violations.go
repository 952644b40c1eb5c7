package connevents

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/doctoruser"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/services/membership/internal/accounts/violations"
)

// This file keeps the permission violations that the nodes report.

// reportTimeout is how long after its last report a node still counts as seeing violations.
const reportTimeout = 5 * violations.ReportInterval

// reporters records which nodes see their server's violations. The zero value is ready to use, and it is safe for
// concurrent use.
type reporters struct {
	mu     sync.Mutex
	byNode map[string]reporter
}

type reporter struct {
	heardAt time.Time
	since   time.Time // see violations.Report
}

func (r *reporters) record(node string, report reporter) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byNode == nil {
		r.byNode = map[string]reporter{}
	}
	r.byNode[node] = report
}

func (r *reporters) find(node string) reporter {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byNode[node]
}

// handleViolations records one node's report.
func (t *Tracker) handleViolations(m *nats.Msg) {
	var report violations.Report
	if json.Unmarshal(m.Data, &report) != nil {
		return
	}

	now := t.cfg.Now()
	state := t.state()
	for _, v := range report.Violations {
		e := event{
			Kind: bus.Violation, User: v.User, Account: v.Account, Token: v.Token, Reason: string(v.Kind), Subject: v.Subject,
			Node: report.Node, Address: v.Address, Client: v.Client, Count: v.Count, Last: now,
		}
		// Ignore services and backups, which aren't users, and the subjects that unibusctl doctor tries on purpose.
		if u := userOf(state, e); u.Handle != "" && !doctoruser.Is(u) {
			t.events.add(e)
		}
	}
	t.reporters.record(report.Node, reporter{heardAt: now, since: report.Since})
}

// ViolationCoverage says which nodes of cluster don't report permission violations, and since when the others do.
func (t *Tracker) ViolationCoverage(cluster bus.Cluster) *bus.ViolationCoverage {
	coverage := &bus.ViolationCoverage{Missing: []string{}}
	for _, n := range cluster.Nodes {
		switch r := t.reporters.find(n.Node); {
		case r.since.IsZero(), t.cfg.Now().Sub(r.heardAt) > reportTimeout:
			coverage.Missing = append(coverage.Missing, n.Node)
		case r.since.After(coverage.Since):
			coverage.Since = apiTime(r.since)
		}
	}

	// The list has only the nodes that this one has heard from since it started.
	if len(cluster.Nodes) < max(cluster.Size, 1) {
		coverage.Missing = append(coverage.Missing, "(unknown node)")
	}
	return coverage
}

// explainViolation says what the server has denied in e, and what to do about it.
func explainViolation(state access.State, e bus.ConnectionEvent) bus.Explanation {
	explanation := bus.Explanation{
		Summary: "the client may not publish to a subject",
		Advice:  "Correct the subject in the application, or give the user that permission.",
		Next:    "unibusctl help account-rights",
	}
	switch logline.Kind(e.Reason) {
	case logline.Subscribe:
		explanation.Summary = "the client may not subscribe to a subject"
	case logline.Reply:
		return bus.Explanation{Summary: "the client used a reserved reply subject", Advice: "Use an inbox as the reply subject."}
	}

	if e.Account == "" {
		explanation.Advice = "Check that the client uses the right account, or that the user is a member of the room."
		explanation.Next = bus.Command("unibusctl acl explain %s", e.Handle)
	}

	key, _ := bus.ParseUserKey(e.NKey) // the zero key has no grant
	rights, isPrivate := privateInboxRights(state, key, e.Account)
	if isPrivate && e.Subject == violations.AnyInbox && e.Reason == string(logline.Subscribe) {
		explanation.Advice = "Set the client's inbox prefix to " + rights.Inbox + "."
	}
	return explanation
}
