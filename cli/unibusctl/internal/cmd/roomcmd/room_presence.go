package roomcmd

import (
	"context"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// memberPresence is the presence of a room's members. It is empty if it was not requested, or is not available.
type memberPresence struct {
	report bus.RoomPresence
	byNKey map[string]bus.MemberPresence
}

// loadPresence returns the presence of a room's members. Unless it is required, it is only loaded for the terminal of an
// owner, and a failure does not keep the members from being listed.
func loadPresence(
	ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID, members []bus.MemberInfo, isRequired bool,
) (p memberPresence, err error) {
	api, isAPI := b.(*client.Client)
	switch {
	case isRequired && !isAPI:
		return p, term.Usagef("--presence is for owners of the room, and does not work with --direct: log in as an owner instead")
	case isRequired:
	case !isAPI || !a.IsBrief() || !isOwnerAmong(members, api.Key()): // the audit log would record a denial
		return p, nil
	}
	if p.report, err = api.Presence(ctx, id); err != nil {
		if isRequired {
			return p, err
		}
		if code := bus.CodeOf(err); code != bus.NotFound && code != bus.Conflict { // these mean an older cluster
			a.Infof("WARNING: cannot find out which members are connected: %v", err)
		}
		return p, nil
	}
	p.byNKey = make(map[string]bus.MemberPresence, len(p.report.Members))
	for _, m := range p.report.Members {
		p.byNKey[m.NKey] = m
	}
	return p, nil
}

// describe returns a member's presence for a terminal, or "" if there is none.
func (p memberPresence) describe(a *cmdutil.App, m bus.MemberInfo) string {
	is, ok := p.byNKey[m.NKey]
	switch {
	case !ok:
		return ""
	case is.State == bus.PresenceConnected, is.State == bus.PresenceUnknown && is.LastSeen == nil:
		return string(is.State)
	case is.LastSeen == nil:
		return "not seen"
	case is.State == bus.PresenceUnknown:
		return "unknown; seen " + cmdutil.AgeOf(a, *is.LastSeen) + " ago"
	}
	return "seen " + cmdutil.AgeOf(a, *is.LastSeen) + " ago"
}

// explain prints why the presence of some of the listed members is incomplete.
func (p memberPresence) explain(a *cmdutil.App, listed []bus.MemberInfo) {
	if silent := p.report.Silent; len(silent) > 0 {
		a.Infof("WARNING: %s did not respond, so members connected to those nodes may not be shown as connected", strings.Join(silent, " and "))
	}
	since := p.report.Since
	if since != nil && slices.ContainsFunc(listed, func(m bus.MemberInfo) bool {
		is, ok := p.byNKey[m.NKey]
		return ok && is.State == bus.PresenceOffline && is.LastSeen == nil && m.AddedAt.Before(*since)
	}) {
		a.Infof("presence has been tracked since %s", term.FormatTime(since))
	}
}

// printPresence prints the output of `room members --presence` for a pipe or as JSON.
func printPresence(a *cmdutil.App, members []bus.MemberInfo, p memberPresence) error {
	report := p.report
	report.Members = []bus.MemberPresence{}
	for _, m := range members {
		if is, ok := p.byNKey[m.NKey]; ok {
			report.Members = append(report.Members, is)
		}
	}
	defer p.explain(a, members)
	header := table.Row{"handle", "state", "last seen", "nkey"}
	return term.PrintRows(&a.Console, report, report.Members, header, func(m bus.MemberPresence) table.Row {
		return table.Row{m.Handle, m.State, term.FormatTime(m.LastSeen), m.NKey}
	})
}

// isOwnerAmong reports whether the user with this key is a present owner.
func isOwnerAmong(members []bus.MemberInfo, key bus.UserKey) bool {
	return slices.ContainsFunc(members, func(m bus.MemberInfo) bool {
		return m.SignPub == key && m.Status == bus.Present && m.Role == bus.Owner
	})
}
