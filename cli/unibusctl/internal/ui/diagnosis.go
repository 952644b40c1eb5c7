package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// recentTrouble is how long a rejected login or a disconnect stays in a user's headline.
const recentTrouble = time.Hour

// diagnosisPage is the part of a user's page that explains why their applications can or can't connect.
type diagnosisPage struct {
	State       string                `json:"state"` // continues a sentence that begins with the user's name
	Refusals    []bus.ConnectionEvent `json:"refusals"`
	Disconnects []bus.ConnectionEvent `json:"disconnects"`
	KnownSince  time.Time             `json:"known_since"`
	LogsCommand string                `json:"logs"` // shows permission violations; only for admins and auditors
	Grants      []grantRow            `json:"grants"`
	Tokens      []bus.LoginTokenInfo  `json:"tokens"`
	Workloads   []bus.WorkloadInfo    `json:"workloads"`
	Connections bus.ConnectionList    `json:"connections"`
	Unlisted    int                   `json:"unlisted"` // number of further connections

	Violations        []bus.ConnectionEvent  `json:"violations"`
	ViolationCoverage *bus.ViolationCoverage `json:"violation_coverage"`
}

// loadDiagnosis returns a user's connections, recent connection problems, grants and tokens. It returns nil if the user
// doesn't exist, which the rest of the page reports.
func (s *server) loadDiagnosis(ctx context.Context, user string) (any, error) {
	diagnosis, err := s.API.DiagnoseUser(ctx, user)
	switch {
	case err != nil && bus.CodeOf(err) == bus.NotFound:
		return nil, nil
	case err != nil:
		return nil, err
	}

	page := diagnosisPage{
		State: describeUserState(diagnosis, s.now()), Refusals: diagnosis.Refusals, Disconnects: diagnosis.Disconnects, KnownSince: diagnosis.KnownSince,
		Grants: describeGrants(diagnosis.Grants), Tokens: sortTokens(diagnosis.Tokens), Unlisted: diagnosis.ConnectionCount - len(diagnosis.Connections),
		Connections: bus.ConnectionList{Connections: append([]bus.ConnectionInfo{}, diagnosis.Connections...), Missing: append([]string{}, diagnosis.Missing...)},
		Violations:  diagnosis.Violations, ViolationCoverage: diagnosis.ViolationCoverage,
	}
	if !s.manager.isAdminOrAuditor() {
		return page, nil
	}

	page.LogsCommand = bus.Command("unibusctl logs --user %s", string(diagnosis.User.Handle))
	if diagnosis.User.Machine {
		page.Workloads, err = s.loadWorkloads(ctx, bus.WorkloadQuery{User: diagnosis.User.NKey})
	}
	return page, err
}

// describeUserState describes a user's newest unresolved connection problem, or else how many connections they have.
// The text continues a sentence that begins with the username.
func describeUserState(d bus.UserDiagnosis, now time.Time) string {
	isUnresolved := func(e bus.ConnectionEvent) bool { return !e.Routine && !e.Recovered && now.Sub(e.Last) < recentTrouble }
	// Anybody can claim a user's key in a login. So a rejected login that didn't prove its key (Unverified) says
	// nothing about a user who is connected.
	isRelevantRejection := func(e bus.ConnectionEvent) bool { return isUnresolved(e) && (!e.Unverified || d.ConnectionCount == 0) }

	if len(d.Stalls) > 0 {
		return "gets no replies: " + d.Stalls[0].Summary
	}
	if i := slices.IndexFunc(d.Refusals, isRelevantRejection); i >= 0 {
		return "was refused: " + d.Refusals[i].Summary
	}
	if i := slices.IndexFunc(d.Disconnects, isUnresolved); i >= 0 {
		return "was disconnected: " + d.Disconnects[i].Summary
	}

	switch {
	case d.ConnectionCount > 0:
		return "has " + wording.Pluralize(d.ConnectionCount, "connection")
	case len(d.Missing) > 0: // some nodes didn't answer
		return "is not connected to the nodes that answer"
	}
	return "is not connected"
}
