package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// recentTrouble is how long a refusal or a disconnect stays in the headline of its user.
const recentTrouble = time.Hour

// diagnosisPage is the part of a user's page that says why their programs work or fail.
type diagnosisPage struct {
	State       string                `json:"state"` // continues a sentence that begins with the user's name
	Refusals    []bus.ConnectionEvent `json:"refusals"`
	Disconnects []bus.ConnectionEvent `json:"disconnects"`
	KnownSince  time.Time             `json:"known_since"`
	LogsCommand string                `json:"logs"` // reads the permission violations; only for those who see all users
	Grants      []grantRow            `json:"grants"`
	Tokens      []bus.LoginTokenInfo  `json:"tokens"`
	Workloads   []bus.WorkloadInfo    `json:"workloads"`
	Connections bus.ConnectionList    `json:"connections"`
	Unlisted    int                   `json:"unlisted"` // further connections
}

// loadDiagnosis returns nothing if the node is of an earlier release, or if there is no such user, which
// the rest of the page reports.
func (s *server) loadDiagnosis(ctx context.Context, user string) (any, error) {
	d, err := s.API.DiagnoseUser(ctx, user)
	switch {
	case err != nil && bus.CodeOf(err) == bus.NotFound:
		return nil, nil
	case err != nil:
		return nil, err
	}
	page := diagnosisPage{
		State: describeUserState(d, s.now()), Refusals: d.Refusals, Disconnects: d.Disconnects, KnownSince: d.KnownSince,
		Grants: describeGrants(d.Grants), Tokens: sortTokens(d.Tokens), Unlisted: d.ConnectionCount - len(d.Connections),
		Connections: bus.ConnectionList{Connections: append([]bus.ConnectionInfo{}, d.Connections...), Missing: append([]string{}, d.Missing...)},
	}
	if !s.manager.mayInspect() {
		return page, nil
	}
	page.LogsCommand = bus.Command("unibusctl logs --user %s", string(d.User.Handle))
	if d.User.Machine {
		page.Workloads, err = s.loadWorkloads(ctx, d.User.NKey)
	}
	return page, err
}

// describeUserState names the newest trouble that still holds, and otherwise counts the connections.
func describeUserState(d bus.UserDiagnosis, now time.Time) string {
	isOpen := func(e bus.ConnectionEvent) bool { return !e.Routine && !e.Recovered && now.Sub(e.Last) < recentTrouble }
	// Anybody can name a user's key in a login, so an unverified refusal says nothing about a user who is connected.
	isOwn := func(e bus.ConnectionEvent) bool { return isOpen(e) && (!e.Unverified || d.ConnectionCount == 0) }
	if i := slices.IndexFunc(d.Refusals, isOwn); i >= 0 {
		return "was refused: " + d.Refusals[i].Summary
	}
	if i := slices.IndexFunc(d.Disconnects, isOpen); i >= 0 {
		return "was disconnected: " + d.Disconnects[i].Summary
	}
	switch {
	case d.ConnectionCount > 0:
		return "has " + plural(d.ConnectionCount, "connection")
	case len(d.Missing) > 0:
		return "is not connected to the nodes that answer"
	}
	return "is not connected"
}
