package accesscmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// showUsers prints users in the short table for a terminal. If there are many machine users, it only summarises those.
func showUsers(a *cmdutil.App, users []bus.UserInfo) error {
	header := table.Row{"handle", "role", "status", "key", "age", "expires", "home", "sso groups"}
	listed, folded := cmdutil.FoldMachines(users, isMachineUser)
	err := cmdutil.ShowList(a, listed, header, func(u bus.UserInfo) table.Row {
		return table.Row{
			cmdutil.MarkMachine(u.Handle, u.Machine), formatRole(u), effectiveStatus(a, u), cmdutil.ShortKey(u.NKey), cmdutil.AgeOf(a, u.CreatedAt),
			cmdutil.ExpiresIn(a, u.ExpiresAt), u.Home, formatSSOGroups(u.Account),
		}
	})
	if err != nil {
		return err
	}
	return cmdutil.ShowFolded(a, folded, func(u bus.UserInfo) string { return effectiveStatus(a, u) }, "unibusctl user list --machines")
}

func printUserSummary(a *cmdutil.App, u bus.UserDetail, quota *record.Quota) error {
	return a.PrintFields(userFields(a, u, quota))
}

// userFields returns the lines that a terminal shows about a user: their identity and status, their access, and their
// quota unless that is nil. Fields with an empty value are left out.
func userFields(a *cmdutil.App, u bus.UserDetail, quota *record.Quota) (fields cmdutil.FieldList) {
	fields.Add("Handle", cmdutil.MarkMachine(u.Handle, u.Machine))
	role := formatRole(u.UserInfo)
	if u.RoleGroup != "" {
		role += fmt.Sprintf(", through the group %q", u.RoleGroup)
	}
	fields.Add("Role", role)
	fields.Add("Status", effectiveStatus(a, u.UserInfo))
	if u.KeyDisabled {
		fields.Add("Key", u.NKey+" (disabled)")
	} else {
		fields.Add("Key", u.NKey)
	}

	fields.Add("Created", wording.FormatTime(&u.CreatedAt))
	fields.Add("Invite", u.Invite)
	fields.Add("Home", u.Home)
	if u.ExpiresAt != nil {
		fields.Add("Expires", wording.FormatTime(u.ExpiresAt)+" ("+cmdutil.ExpiresIn(a, u.ExpiresAt)+")")
	}
	if u.RevokedAt != nil {
		fields.Add("Revoked", wording.FormatTime(u.RevokedAt))
	}
	if u.RotatedTo != nil {
		fields.Add("Rotated to", u.RotatedTo.NKey())
	}
	if u.Account != nil {
		fields.Add("Single sign-on", u.Account.Subject+" at "+u.Account.Issuer)
		fields.Add("Groups", formatSSOGroups(u.Account))
	}

	addUserAccessFields(a, &fields, u)

	if quota != nil && quota.Rooms.Limit > 0 {
		fields.Add("Room quota", formatQuotaUsage(quota.Rooms, "rooms")+", "+formatQuotaUsage(inMiB(quota.Reserved), "MiB reserved"))
		fields.Add("File quota", formatQuotaUsage(inMiB(quota.Stored), "MiB"))
		fields.Add("Rate limit", formatQuotaUsage(quota.Changes, "changes a day"))
	}
	return fields
}

// addUserAccessFields adds the lines about a user's rooms, accounts and invitations.
func addUserAccessFields(a *cmdutil.App, fields *cmdutil.FieldList, u bus.UserDetail) {
	// Rooms without an expiry or topic limits share a line.
	isPlain := func(g bus.RoomGrant) bool { return describeRoomLimits(g) == "" }
	plainRooms := lists.Filter(u.Rooms, isPlain)
	fields.Add("Rooms", cmdutil.JoinEach(plainRooms, func(g bus.RoomGrant) string { return fmt.Sprintf("%s (%s)", g.Room, g.Role) }))
	for _, g := range slices.DeleteFunc(slices.Clone(u.Rooms), isPlain) {
		fields.Add("Room", fmt.Sprintf("%s: %s, %s", g.Room, g.Role, describeRoomLimits(g)))
	}

	for _, g := range u.Grants {
		addGrantFields(fields, g)
	}
	for _, l := range u.GroupLimits {
		fields.Add("Account", string(l.Account)+": "+describeGroupLimit(l))
	}
	if _, ok := cmdutil.FindGrant(u.Grants, u.DefaultAccount); !ok && u.DefaultAccount != "" {
		fields.Add("Account", string(u.DefaultAccount)+": default, but not granted, so their key is refused")
	}

	for _, i := range u.Invitations {
		accept := a.CompleteCommands(bus.Command("unibusctl room accept %s", i.Room))
		fields.Add("Invited", fmt.Sprintf("to %s as %s, by %s: %s", i.Room, i.Role, i.Handle, accept))
	}
	fields.Add("Auto-accepts", cmdutil.JoinEach(u.Consent.Users, func(k bus.UserKey) string { return "user " + cmdutil.ShortKey(k.NKey()) }))
	fields.Add("Auto-accepts", cmdutil.JoinEach(u.Consent.Rooms, func(id bus.RoomID) string { return "room " + string(id) }))
}

// describeRoomLimits describes the expiry and topic limits of a user's role in a room. It returns "" if there are none.
func describeRoomLimits(g bus.RoomGrant) string {
	var parts []string
	switch {
	case g.ExpiresAt == nil:
	case g.Afterwards == "":
		parts = append(parts, "until "+wording.FormatTime(g.ExpiresAt))
	default:
		parts = append(parts, fmt.Sprintf("until %s, then %s", wording.FormatTime(g.ExpiresAt), g.Afterwards))
	}

	if g.Topics != nil {
		parts = append(parts, "topics: "+g.Topics.String())
	}
	return strings.Join(parts, "; ")
}

// showInvites prints a table of invites for a terminal. usernames has the names of the users who have used one.
func showInvites(a *cmdutil.App, invites []bus.InviteInfo, usernames map[bus.UserKey]bus.Handle) error {
	anyIsNotForMember := slices.ContainsFunc(invites, func(i bus.InviteInfo) bool { return i.Role != bus.Member })
	anyIsReusable := slices.ContainsFunc(invites, func(i bus.InviteInfo) bool { return i.Reusable != nil })

	return cmdutil.ShowList(a, invites, table.Row{"id", "status", "user", "role", "expires", "rooms"}, func(invite bus.InviteInfo) table.Row {
		// Start with the stored values. The last column, "rooms", holds all details: the rooms, the accounts, and why
		// an invite is invalid.
		status := string(invite.Status)
		user := string(invite.Handle)
		expires := ""
		details := cmdutil.JoinEach(invite.Rooms, func(r bus.InvitedRoom) string { return fmt.Sprintf("%s:%s", r.Room, r.Role) })
		for _, granted := range invite.Accounts {
			details = strings.TrimPrefix(details+", account "+string(granted.Account), ", ") // TrimPrefix drops the comma if this is the first item
		}
		if invite.Reusable != nil { // show its pattern of usernames, and how often it was used
			user = fmt.Sprintf("%s (%s)", invite.Reusable.Handles, formatUses(invite))
		}

		// Adjust the columns to the invite's state. Only an invite that can still be used shows an expiry.
		switch {
		case invite.UsedBy != nil: // used: show by whom
			user = cmp.Or(string(usernames[*invite.UsedBy]), cmdutil.ShortKey(invite.UsedBy.NKey()))
		case invite.Status != bus.InviteOpen: // closed otherwise, which the stored status says
		case !cmdutil.ClusterNow(a).Before(invite.ExpiresAt): // stored as open, but past its expiry
			status = cmdutil.StatusExpired
		case invite.Dead != "": // stored as open, but invalid for the reason in Dead
			status = "invalidated"
			details = strings.TrimSpace(details + " (" + invite.Dead + ")")
		default: // open, though a reusable invite may be used up
			status = inviteStatus(a, invite)
			expires = cmdutil.ExpiresIn(a, &invite.ExpiresAt)
		}

		// Rows of reusable invites are wide. To make room, leave the role column empty if it would say "member"
		// throughout.
		if anyIsReusable && !anyIsNotForMember {
			invite.Role = ""
		}
		return table.Row{invite.ID, status, user, invite.Role, expires, details}
	})
}

// showAccess prints the subjects that a user may publish and subscribe to, with the user's key shown as KEY.
func showAccess(a *cmdutil.App, info bus.AccessInfo) error {
	var rows []table.Row
	for i, r := range slices.Concat(info.Publish, info.Subscribe) {
		verb := "publish"
		if i >= len(info.Publish) {
			verb = "subscribe"
		}
		rows = append(rows, table.Row{verb, strings.ReplaceAll(r.Subject, info.User.NKey, "KEY"), ruleReason(r)})
	}
	rows = append(rows, grantRules(info.Grants)...)

	if err := cmdutil.ShowList(a, rows, table.Row{"may", "subject", "granted to"},
		func(r table.Row) table.Row { return r }); err != nil || len(rows) == 0 {
		return err
	}

	for _, g := range info.Rooms {
		if g.Topics != nil {
			if err := a.PrintWrapped("Limited in room %s: %s", g.Room, g.Topics); err != nil {
				return err
			}
		}
	}

	if len(info.Subscribe) == 0 { // the user has only application accounts, so no subject contains KEY
		return nil
	}
	return a.PrintWrapped("KEY is %s", info.User.NKey)
}

func describeInvitee(i bus.InviteInfo) string {
	switch {
	case i.Handle == "":
		return "a new " + string(i.Role)
	case i.Role != bus.Member:
		return fmt.Sprintf("%s (%s)", i.Handle, i.Role)
	}
	return string(i.Handle)
}

// showAudit prints audit records in the short table for a terminal, with one row per change. usernameOf returns the
// username for a key.
func showAudit(a *cmdutil.App, records []bus.AuditRecord, usernameOf func(nkey string) string) error {
	// Drop each attempt that has an outcome. An attempt without one stays, because that change may have been made.
	hasOutcome := map[string]bool{}
	for _, r := range records {
		if r.Kind == bus.AuditOutcome && r.Request != "" {
			hasOutcome[r.Request+" "+r.Action] = true
		}
	}
	records = slices.DeleteFunc(slices.Clone(records), func(r bus.AuditRecord) bool {
		return r.Kind == bus.AuditAttempt && hasOutcome[r.Request+" "+r.Action]
	})

	return cmdutil.ShowList(a, records, table.Row{"time (utc)", "actor", "action", "result", "target"}, func(r bus.AuditRecord) table.Row {
		// The target reads like "alice in room ops: DETAIL". TrimPrefix removes the separator if the parts before it
		// are empty.
		target := cmdutil.ShortKey(usernameOf(r.User))
		if r.Room != "" {
			target = strings.TrimPrefix(target+" in room "+string(r.Room), " in ")
		}
		if r.Detail != "" && r.Result != "allow" {
			target = strings.TrimPrefix(target+": "+cmdutil.NKeyPattern.ReplaceAllStringFunc(r.Detail, cmdutil.ShortKey), ": ")
		}
		return table.Row{r.At.UTC().Format("01-02 15:04:05"), cmdutil.ShortKey(usernameOf(r.Actor)), r.Action, cmp.Or(r.Result, string(r.Kind)), target}
	})
}

// showJoinResult prints one sentence with a new user's name, role, rooms, accounts and expiry.
func showJoinResult(a *cmdutil.App, r join.Result) error {
	line := fmt.Sprintf("Joined as %s (%s)", r.User.Handle, r.User.Role)
	if len(r.User.Rooms) > 0 {
		line += ", in " + cmdutil.JoinEach(r.User.Rooms, func(g bus.RoomGrant) string { return fmt.Sprintf("room %s as %s", g.Room, g.Role) })
	}
	if len(r.User.Grants) > 0 {
		line += ", with " + cmdutil.JoinEach(r.User.Grants, func(g bus.GrantInfo) string { return describeAccountAccess(g.AccountAccess) })
	}
	if r.User.ExpiresAt != nil {
		line += ". Your access expires at " + wording.FormatTime(r.User.ExpiresAt)
	}
	return a.PrintWrapped("%s.", line)
}
