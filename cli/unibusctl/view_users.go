package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/term"
)

// showList prints list as a table, omitting the columns that are empty in every row. For an empty list it prints nothing; the
// caller prints a hint on stderr instead.
func showList[T any](a *app, list []T, header table.Row, row func(T) table.Row) error {
	if len(list) == 0 {
		return nil
	}
	rows := make([]table.Row, len(list))
	for i, v := range list {
		rows[i] = row(v)
	}
	for column := len(header) - 1; column >= 0; column-- {
		if slices.ContainsFunc(rows, func(r table.Row) bool { return fmt.Sprint(r[column]) != "" }) {
			continue
		}
		header = slices.Delete(header, column, column+1)
		for i := range rows {
			rows[i] = slices.Delete(rows[i], column, column+1)
		}
	}
	return term.PrintRows(&a.Console, nil, rows, header, func(r table.Row) table.Row { return r })
}

// fieldList is an ordered list of name-value pairs for a detail view.
type fieldList [][2]string

// add appends a pair, unless the value is empty.
func (f *fieldList) add(name string, value any) {
	if s := fmt.Sprint(value); s != "" {
		*f = append(*f, [2]string{name, s})
	}
}

// ageOf returns how long ago something happened.
func ageOf(a *app, t time.Time) string { return term.FormatDuration(clusterNow(a).Sub(t)) }

// expiresIn formats an expiry time relative to now, such as "in 5m" or "2h ago". It returns "" if t is nil.
func expiresIn(a *app, t *time.Time) string {
	switch {
	case t == nil:
		return ""
	case t.After(clusterNow(a)) && t.Sub(clusterNow(a)) < time.Minute:
		return "in " + term.FormatDuration(max(t.Sub(clusterNow(a)).Round(time.Second), time.Second))
	case t.After(clusterNow(a)):
		return "in " + term.FormatDuration(t.Sub(clusterNow(a)).Round(time.Minute))
	}
	return ageOf(a, *t) + " ago"
}

var nkeyPattern = regexp.MustCompile(`\bU[A-Z2-7]{55}\b`)

// shortKey abbreviates a user nkey to its first eight characters. It returns any other string, such as a handle, unchanged.
func shortKey(s string) string {
	const nkeyLength, shownLength = 56, 8
	if len(s) != nkeyLength || s[0] != 'U' {
		return s
	}
	return s[:shownLength] + "..."
}

func showUsers(a *app, users []bus.UserInfo) error {
	header := table.Row{"handle", "role", "status", "key", "age", "expires", "sso groups"}
	listed, folded := foldMachines(users, isMachineUser)
	err := showList(a, listed, header, func(u bus.UserInfo) table.Row {
		return table.Row{
			markMachine(u.Handle, u.Machine), formatRole(u), effectiveStatus(a, u), shortKey(u.NKey), ageOf(a, u.CreatedAt),
			expiresIn(a, u.ExpiresAt), formatSSOGroups(u.Account),
		}
	})
	if err != nil {
		return err
	}
	return showFolded(a, folded, func(u bus.UserInfo) string { return effectiveStatus(a, u) }, "unibusctl user list --machines")
}

func showUser(a *app, u bus.UserDetail, quota *bus.Quota) error {
	return a.PrintFields(userFields(a, u, quota))
}

func userFields(a *app, u bus.UserDetail, quota *bus.Quota) (f fieldList) {
	f.add("Handle", markMachine(u.Handle, u.Machine))
	role := formatRole(u.UserInfo)
	if u.RoleGroup != "" {
		role += fmt.Sprintf(", through the group %q", u.RoleGroup)
	}
	f.add("Role", role)
	f.add("Status", effectiveStatus(a, u.UserInfo))
	f.add("Key", u.NKey)
	f.add("Created", term.FormatTime(&u.CreatedAt))
	f.add("Invite", u.Invite)
	if u.ExpiresAt != nil {
		f.add("Expires", term.FormatTime(u.ExpiresAt)+" ("+expiresIn(a, u.ExpiresAt)+")")
	}
	if u.RevokedAt != nil {
		f.add("Revoked", term.FormatTime(u.RevokedAt))
	}
	if u.RotatedTo != nil {
		f.add("Rotated to", u.RotatedTo.NKey())
	}
	if u.Account != nil {
		f.add("Single sign-on", u.Account.Subject+" at "+u.Account.Issuer)
		f.add("Groups", formatSSOGroups(u.Account))
	}
	f.add("Rooms", joinEach(u.Rooms, func(g bus.RoomGrant) string { return fmt.Sprintf("%s (%s)", g.Room, g.Role) }))
	for _, g := range u.Grants {
		f.add("Account", string(g.Account)+": "+describeGrant(g))
	}
	for _, l := range u.GroupLimits {
		f.add("Account", string(l.Account)+": "+describeGroupLimit(l))
	}
	if _, ok := findGrant(u.Grants, u.DefaultAccount); !ok && u.DefaultAccount != "" {
		f.add("Account", string(u.DefaultAccount)+": default, but not granted, so their key is refused")
	}
	for _, i := range u.Invitations {
		f.add("Invited", fmt.Sprintf("to %s as %s, by %s: unibusctl room accept %s", i.Room, i.Role, i.Handle, i.Room))
	}
	f.add("Auto-accepts", joinEach(u.Consent.Users, func(k bus.UserKey) string { return "user " + shortKey(k.NKey()) }))
	f.add("Auto-accepts", joinEach(u.Consent.Rooms, func(id bus.RoomID) string { return "room " + string(id) }))
	if quota != nil && quota.Rooms.Limit > 0 {
		f.add("Room quota", formatQuotaUsage(quota.Rooms, 0, "rooms")+", "+formatQuotaUsage(quota.Reserved, 20, "MiB reserved"))
		f.add("File quota", formatQuotaUsage(quota.Stored, 20, "MiB"))
		f.add("Rate limit", formatQuotaUsage(quota.Changes, 0, "changes a day"))
	}
	return f
}

func joinEach[T any](list []T, describe func(T) string) string {
	parts := make([]string, len(list))
	for i, v := range list {
		parts[i] = describe(v)
	}
	return strings.Join(parts, ", ")
}

// showInvites prints invites. handles has the names of the users who have used one.
func showInvites(a *app, invites []bus.InviteInfo, handles map[bus.UserKey]bus.Handle) error {
	// The column role can be left out, so that a list with a reusable invite still has space for the rooms.
	hasRoles := slices.ContainsFunc(invites, func(i bus.InviteInfo) bool { return i.Role != bus.Member })
	hasReusable := slices.ContainsFunc(invites, func(i bus.InviteInfo) bool { return i.Reusable != nil })
	return showList(a, invites, table.Row{"id", "status", "user", "role", "expires", "rooms"}, func(i bus.InviteInfo) table.Row {
		status := string(i.Status)
		user := string(i.Handle)
		expires := ""
		rooms := joinEach(i.Rooms, func(r bus.InvitedRoom) string { return fmt.Sprintf("%s:%s", r.Room, r.Role) })
		for _, granted := range i.Accounts {
			rooms = strings.TrimPrefix(rooms+", account "+string(granted.Account), ", ")
		}
		if i.Reusable != nil {
			user = fmt.Sprintf("%s (%s)", i.Reusable.Handles, formatUses(i))
		}
		switch {
		case i.UsedBy != nil:
			user = cmp.Or(string(handles[*i.UsedBy]), shortKey(i.UsedBy.NKey()))
		case i.Status != bus.InviteOpen:
		case !clusterNow(a).Before(i.ExpiresAt):
			status = statusExpired
		case i.Dead != "":
			status = "invalidated"
			rooms = strings.TrimSpace(rooms + " (" + i.Dead + ")")
		default:
			status = inviteStatus(a, i)
			expires = expiresIn(a, &i.ExpiresAt)
		}
		if hasReusable && !hasRoles {
			i.Role = ""
		}
		return table.Row{i.ID, status, user, i.Role, expires, rooms}
	})
}

func showConnections(a *app, list []bus.ConnectionInfo) error {
	return showList(a, list, table.Row{"user", "node", "cid", "age", "address", "client"}, func(c bus.ConnectionInfo) table.Row {
		program := strings.Replace(describeClient(c), "(line)", "(publish stream)", 1)
		return table.Row{shortKey(connectionUserLabel(c)), c.Server, c.CID, ageOf(a, c.Since), c.Address, program}
	})
}

// showAccess prints the subjects that a user may publish and subscribe to, with the user's key shown as KEY.
func showAccess(a *app, info bus.AccessInfo) error {
	var rows []table.Row
	for i, r := range slices.Concat(info.Publish, info.Subscribe) {
		verb := "publish"
		if i >= len(info.Publish) {
			verb = "subscribe"
		}
		rows = append(rows, table.Row{verb, strings.ReplaceAll(r.Subject, info.User.NKey, "KEY"), ruleReason(r)})
	}
	rows = append(rows, grantRules(info.Grants)...)
	if err := showList(a, rows, table.Row{"may", "subject", "granted to"},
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
func showAudit(a *app, records []bus.AuditRecord, name func(nkey string) string) error {
	finished := map[string]bool{}
	for _, r := range records {
		if r.Kind == bus.AuditOutcome && r.Request != "" {
			finished[r.Request+" "+r.Action] = true
		}
	}
	records = slices.DeleteFunc(slices.Clone(records), func(r bus.AuditRecord) bool {
		return r.Kind == bus.AuditAttempt && finished[r.Request+" "+r.Action]
	})
	return showList(a, records, table.Row{"time (utc)", "actor", "action", "result", "target"}, func(r bus.AuditRecord) table.Row {
		target := shortKey(name(r.User))
		if r.Room != "" {
			target = strings.TrimPrefix(target+" in room "+string(r.Room), " in ")
		}
		if r.Detail != "" && r.Result != "allow" {
			target = strings.TrimPrefix(target+": "+nkeyPattern.ReplaceAllStringFunc(r.Detail, shortKey), ": ")
		}
		return table.Row{r.At.UTC().Format("01-02 15:04:05"), shortKey(name(r.Actor)), r.Action, cmp.Or(r.Result, string(r.Kind)), target}
	})
}

func showJoinResult(a *app, r join.Result) error {
	line := fmt.Sprintf("Joined as %s (%s)", r.User.Handle, r.User.Role)
	if len(r.User.Rooms) > 0 {
		line += ", in " + joinEach(r.User.Rooms, func(g bus.RoomGrant) string { return fmt.Sprintf("room %s as %s", g.Room, g.Role) })
	}
	return a.PrintWrapped("%s.", line)
}
