package accesscmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/term"
)

func showUsers(a *cmdutil.App, users []bus.UserInfo) error {
	header := table.Row{"handle", "role", "status", "key", "age", "expires", "sso groups"}
	listed, folded := cmdutil.FoldMachines(users, isMachineUser)
	err := cmdutil.ShowList(a, listed, header, func(u bus.UserInfo) table.Row {
		return table.Row{
			cmdutil.MarkMachine(u.Handle, u.Machine), formatRole(u), effectiveStatus(a, u), cmdutil.ShortKey(u.NKey), cmdutil.AgeOf(a, u.CreatedAt),
			cmdutil.ExpiresIn(a, u.ExpiresAt), formatSSOGroups(u.Account),
		}
	})
	if err != nil {
		return err
	}
	return cmdutil.ShowFolded(a, folded, func(u bus.UserInfo) string { return effectiveStatus(a, u) }, "unibusctl user list --machines")
}

func showUser(a *cmdutil.App, u bus.UserDetail, quota *bus.Quota) error {
	return a.PrintFields(userFields(a, u, quota))
}

func userFields(a *cmdutil.App, u bus.UserDetail, quota *bus.Quota) (f cmdutil.FieldList) {
	f.Add("Handle", cmdutil.MarkMachine(u.Handle, u.Machine))
	role := formatRole(u.UserInfo)
	if u.RoleGroup != "" {
		role += fmt.Sprintf(", through the group %q", u.RoleGroup)
	}
	f.Add("Role", role)
	f.Add("Status", effectiveStatus(a, u.UserInfo))
	if u.KeyDisabled {
		f.Add("Key", u.NKey+" (disabled)")
	} else {
		f.Add("Key", u.NKey)
	}
	f.Add("Created", term.FormatTime(&u.CreatedAt))
	f.Add("Invite", u.Invite)
	if u.ExpiresAt != nil {
		f.Add("Expires", term.FormatTime(u.ExpiresAt)+" ("+cmdutil.ExpiresIn(a, u.ExpiresAt)+")")
	}
	if u.RevokedAt != nil {
		f.Add("Revoked", term.FormatTime(u.RevokedAt))
	}
	if u.RotatedTo != nil {
		f.Add("Rotated to", u.RotatedTo.NKey())
	}
	if u.Account != nil {
		f.Add("Single sign-on", u.Account.Subject+" at "+u.Account.Issuer)
		f.Add("Groups", formatSSOGroups(u.Account))
	}
	f.Add("Rooms", cmdutil.JoinEach(u.Rooms, func(g bus.RoomGrant) string { return fmt.Sprintf("%s (%s)", g.Room, g.Role) }))
	for _, g := range u.Grants {
		addGrantFields(&f, g)
	}
	for _, l := range u.GroupLimits {
		f.Add("Account", string(l.Account)+": "+describeGroupLimit(l))
	}
	if _, ok := cmdutil.FindGrant(u.Grants, u.DefaultAccount); !ok && u.DefaultAccount != "" {
		f.Add("Account", string(u.DefaultAccount)+": default, but not granted, so their key is refused")
	}
	for _, i := range u.Invitations {
		f.Add("Invited", fmt.Sprintf("to %s as %s, by %s: unibusctl room accept %s", i.Room, i.Role, i.Handle, i.Room))
	}
	f.Add("Auto-accepts", cmdutil.JoinEach(u.Consent.Users, func(k bus.UserKey) string { return "user " + cmdutil.ShortKey(k.NKey()) }))
	f.Add("Auto-accepts", cmdutil.JoinEach(u.Consent.Rooms, func(id bus.RoomID) string { return "room " + string(id) }))
	if quota != nil && quota.Rooms.Limit > 0 {
		f.Add("Room quota", formatQuotaUsage(quota.Rooms, 0, "rooms")+", "+formatQuotaUsage(quota.Reserved, 20, "MiB reserved"))
		f.Add("File quota", formatQuotaUsage(quota.Stored, 20, "MiB"))
		f.Add("Rate limit", formatQuotaUsage(quota.Changes, 0, "changes a day"))
	}
	return f
}

// showInvites prints invites. handles has the names of the users who have used one.
func showInvites(a *cmdutil.App, invites []bus.InviteInfo, handles map[bus.UserKey]bus.Handle) error {
	// The column role can be left out, so that a list with a reusable invite still has space for the rooms.
	hasRoles := slices.ContainsFunc(invites, func(i bus.InviteInfo) bool { return i.Role != bus.Member })
	hasReusable := slices.ContainsFunc(invites, func(i bus.InviteInfo) bool { return i.Reusable != nil })
	return cmdutil.ShowList(a, invites, table.Row{"id", "status", "user", "role", "expires", "rooms"}, func(i bus.InviteInfo) table.Row {
		status := string(i.Status)
		user := string(i.Handle)
		expires := ""
		rooms := cmdutil.JoinEach(i.Rooms, func(r bus.InvitedRoom) string { return fmt.Sprintf("%s:%s", r.Room, r.Role) })
		for _, granted := range i.Accounts {
			rooms = strings.TrimPrefix(rooms+", account "+string(granted.Account), ", ")
		}
		if i.Reusable != nil {
			user = fmt.Sprintf("%s (%s)", i.Reusable.Handles, formatUses(i))
		}
		switch {
		case i.UsedBy != nil:
			user = cmp.Or(string(handles[*i.UsedBy]), cmdutil.ShortKey(i.UsedBy.NKey()))
		case i.Status != bus.InviteOpen:
		case !cmdutil.ClusterNow(a).Before(i.ExpiresAt):
			status = cmdutil.StatusExpired
		case i.Dead != "":
			status = "invalidated"
			rooms = strings.TrimSpace(rooms + " (" + i.Dead + ")")
		default:
			status = inviteStatus(a, i)
			expires = cmdutil.ExpiresIn(a, &i.ExpiresAt)
		}
		if hasReusable && !hasRoles {
			i.Role = ""
		}
		return table.Row{i.ID, status, user, i.Role, expires, rooms}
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
	if len(info.Subscribe) == 0 { // only application accounts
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

// showAudit prints one row per change, with its outcome. An attempt without an outcome is listed
// too, because that change may have been made. name returns the handle of a key.
func showAudit(a *cmdutil.App, records []bus.AuditRecord, name func(nkey string) string) error {
	finished := map[string]bool{}
	for _, r := range records {
		if r.Kind == bus.AuditOutcome && r.Request != "" {
			finished[r.Request+" "+r.Action] = true
		}
	}
	records = slices.DeleteFunc(slices.Clone(records), func(r bus.AuditRecord) bool {
		return r.Kind == bus.AuditAttempt && finished[r.Request+" "+r.Action]
	})
	return cmdutil.ShowList(a, records, table.Row{"time (utc)", "actor", "action", "result", "target"}, func(r bus.AuditRecord) table.Row {
		target := cmdutil.ShortKey(name(r.User))
		if r.Room != "" {
			target = strings.TrimPrefix(target+" in room "+string(r.Room), " in ")
		}
		if r.Detail != "" && r.Result != "allow" {
			target = strings.TrimPrefix(target+": "+cmdutil.NKeyPattern.ReplaceAllStringFunc(r.Detail, cmdutil.ShortKey), ": ")
		}
		return table.Row{r.At.UTC().Format("01-02 15:04:05"), cmdutil.ShortKey(name(r.Actor)), r.Action, cmp.Or(r.Result, string(r.Kind)), target}
	})
}

func showJoinResult(a *cmdutil.App, r join.Result) error {
	line := fmt.Sprintf("Joined as %s (%s)", r.User.Handle, r.User.Role)
	if len(r.User.Rooms) > 0 {
		line += ", in " + cmdutil.JoinEach(r.User.Rooms, func(g bus.RoomGrant) string { return fmt.Sprintf("room %s as %s", g.Room, g.Role) })
	}
	if len(r.User.Grants) > 0 {
		line += ", with " + cmdutil.JoinEach(r.User.Grants, func(g bus.GrantInfo) string { return describeAccountAccess(g.AccountAccess) })
	}
	if r.User.ExpiresAt != nil {
		line += ". Your access expires at " + term.FormatTime(r.User.ExpiresAt)
	}
	return a.PrintWrapped("%s.", line)
}
