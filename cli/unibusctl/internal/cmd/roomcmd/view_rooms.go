package roomcmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// statusUnlessDefault returns status, or "" if it is the usual one. ShowList omits a column that is empty in all rows.
func statusUnlessDefault[S ~string](status, usual S) string {
	if status == usual {
		return ""
	}
	return string(status)
}

func showRooms(a *cmdutil.App, rooms []bus.RoomInfo) error {
	return cmdutil.ShowList(a, rooms, table.Row{"room", "kind", "status", "members", "description"}, func(r bus.RoomInfo) table.Row {
		kind := cmdutil.RoomKind(r.Durable, r.Encrypted, r.Retention)
		return table.Row{r.Room, kind, statusUnlessDefault(r.Status, bus.RoomActive), r.Members, r.Description}
	})
}

// showRoom prints a room's settings and members for a terminal.
func showRoom(a *cmdutil.App, r bus.RoomDetail) error {
	var fields cmdutil.FieldList
	fields.Add("Room", r.Room)
	fields.Add("Kind", cmdutil.RoomKind(r.Durable, r.Encrypted, r.Retention))
	fields.Add("Status", r.Status)
	fields.Add("Description", r.Description)
	fields.Add("Created", wording.FormatTime(&r.CreatedAt)+" by "+cmdutil.ShortKey(memberName(r.Members, r.Creator.NKey())))
	if r.ArchivedAt != nil {
		fields.Add("Archived", wording.FormatTime(r.ArchivedAt))
	}
	fields.Add("Retention", describeRetention(r.RoomInfo))
	if r.GrantTo != "" {
		fields.Add("Auto-approves", "access requests of the members of "+r.GrantTo)
	}
	if r.RestrictQueues {
		fields.Add("Queue groups", "readers may join only their own")
	}

	// Many machine users are shown as a count instead of by name.
	listed, foldedMachines := cmdutil.FoldMachines(r.Members, isMachineMember)
	fields.Add("Members", cmdutil.JoinEach(listed, func(m bus.MemberInfo) string {
		if m.Kind().IsHook() {
			return m.DisplayName()
		}
		return fmt.Sprintf("%s (%s)", m.Handle, describeRole(m))
	}))
	if len(foldedMachines) > 0 {
		fields.Add("Machines", len(foldedMachines))
	}
	return a.PrintFields(fields)
}

// describeRetention describes what a room keeps, for a terminal.
func describeRetention(r bus.RoomInfo) string {
	retention := r.Retention
	switch {
	case retention == nil:
		return "none: messages are not stored"
	case r.Status == bus.RoomArchived:
		return "keeps " + formatRetention(*retention, r)
	case retention.State: // a state room
		return fmt.Sprintf("the newest message of each sender's topic, at most %d MiB", retention.MaxBytes>>20)
	case retention.Jobs: // a job room
		return fmt.Sprintf("every unfinished job, at most %d MiB", retention.MaxBytes>>20)
	}

	limits := []string{fmt.Sprintf("%d MiB", retention.MaxBytes>>20)}
	if retention.MaxAgeSeconds > 0 {
		limits = append(limits, wording.FormatDuration(time.Duration(retention.MaxAgeSeconds)*time.Second))
	}
	if retention.MaxMessages > 0 {
		limits = append(limits, wording.Pluralize(int(retention.MaxMessages), "message"))
	}
	return "at most " + strings.Join(limits, ", ")
}

// showMembers prints a table of a room's members for a terminal, followed by notes on topic limits and presence. Many
// machine users are summarized by status instead of being listed.
func showMembers(a *cmdutil.App, id bus.RoomID, members []bus.MemberInfo, presence memberPresence) error {
	listed, foldedMachines := cmdutil.FoldMachines(members, isMachineMember)

	// The notes are deferred, so that they follow the tables.
	defer presence.explain(a, listed)
	defer explainTopics(a, members)

	err := cmdutil.ShowList(a, listed, table.Row{"handle", "role", "status", "presence", "age", "expires", "key"}, func(m bus.MemberInfo) table.Row {
		expires := cmdutil.ExpiresIn(a, m.ExpiresAt)
		keyNote := ""
		if m.Afterwards != "" { // the role that remains after a temporary one expires
			expires += ", then " + string(m.Afterwards)
		}
		if m.KeyGiven != nil { // somebody else has replaced the member's key
			keyNote = "replaced by " + m.KeyGiven.RotatedByName()
			if m.KeyGiven.By == record.InviteActor {
				keyNote = "rebuilt" // the host has rejoined with a reusable invite
			}
		}

		status := cmp.Or(statusUnlessDefault(m.Status, bus.Present), userStatusOf(m))
		return table.Row{
			cmdutil.MarkMachine(m.DisplayName(), m.Machine), describeRole(m), status, presence.describe(a, m),
			cmdutil.AgeOf(a, m.AddedAt), expires, keyNote,
		}
	})
	if err != nil {
		return err
	}

	return cmdutil.ShowFolded(a, foldedMachines, func(m bus.MemberInfo) string {
		return cmp.Or(string(presence.byNKey[m.NKey].State), statusUnlessDefault(m.Status, bus.Present), userStatusOf(m))
	}, bus.Command("unibusctl room members %s --machines", id))
}

// explainReplacedKeys warns about members whose key was replaced by someone else. Every entry in members must have
// KeyGiven set, which says who did that. Hosts that were rebuilt and rejoined through their invite share one line,
// because a fleet may have hundreds.
func explainReplacedKeys(a *cmdutil.App, members []bus.MemberInfo) {
	var rebuilt []bus.MemberInfo
	for _, m := range members {
		if m.KeyGiven.By == record.InviteActor {
			rebuilt = append(rebuilt, m)
			continue
		}
		a.Infof("anyone who creates a key for another user can read and write as that user: ask %s whether they made their new key", m.DisplayName())
	}

	if len(rebuilt) == 1 {
		a.Infof("%s", messaging.RebuiltHostNotice(rebuilt[0]))
	} else if len(rebuilt) > 1 {
		a.Infof("%d hosts were rebuilt: they joined again through their invite, with new keys", len(rebuilt))
	}
}

func showFiles(a *cmdutil.App, files []bus.BlobInfo, members []bus.MemberInfo) error {
	return cmdutil.ShowList(a, files, table.Row{"name", "size", "age", "uploaded by"}, func(f bus.BlobInfo) table.Row {
		return table.Row{f.Name, wording.FormatSize(f.Size), cmdutil.AgeOf(a, f.CreatedAt), cmdutil.ShortKey(memberName(members, f.CreatedBy))}
	})
}

// showRequests prints a table of access requests for a terminal, and suggests how to answer the first pending one.
func showRequests(a *cmdutil.App, requests []bus.AccessRequestInfo) error {
	err := cmdutil.ShowList(a, requests, table.Row{"room", "user", "role", "for", "age", "status", "reason"},
		func(r bus.AccessRequestInfo) table.Row {
			status := "pending"
			if r.Through != "" { // approved automatically, for a member of that room
				status = "approved by " + string(r.Through)
			}
			return table.Row{
				r.Room, r.Handle, r.Role, wording.FormatDuration(time.Duration(r.Seconds) * time.Second),
				cmdutil.AgeOf(a, r.At), status, r.Why,
			}
		})

	if i := slices.IndexFunc(requests, func(r bus.AccessRequestInfo) bool { return r.Through == "" }); i >= 0 {
		a.Infof("Next: %s, or room deny", bus.Command("unibusctl room approve %s %s", requests[i].Room, requests[i].Handle))
	}
	return err
}

// showHooks prints a table of webhooks for a terminal, followed by how to renew those that no longer work.
func showHooks(a *cmdutil.App, hooks []bus.HookInfo) error {
	var advice []string
	err := cmdutil.ShowList(a, hooks, table.Row{"room", "name", "topic", "expects", "expires", "secret seen by"}, func(h bus.HookInfo) table.Row {
		topic := h.Topic
		expires := cmp.Or(cmdutil.ExpiresIn(a, h.ExpiresAt), "never")
		if h.Reads {
			topic = "(read token)"
		}

		renewCommand := bus.Command("unibusctl hook renew %s %s", h.Room, h.Name)
		switch {
		case len(h.Secrets) == 0: // only valid secrets are listed
			expires = cmdutil.StatusExpired
			advice = append(advice, fmt.Sprintf("Hook %s has expired: %s", h.Name, renewCommand))
		case h.Stopped:
			expires = "stopped"
			advice = append(advice, fmt.Sprintf("Hook %s is stopped, because a former member knows its secret: %s", h.Name, renewCommand))
		}

		if end := record.OldSecretEnd(h); end != nil {
			advice = append(advice, fmt.Sprintf("Hook %s has been renewed. Its old secret works until %s.", h.Name, wording.FormatTime(end)))
		}

		seenBy := cmdutil.JoinEach(h.Secrets, func(s bus.HookSecretInfo) string { return cmp.Or(string(s.Handle), cmdutil.ShortKey(s.SeenBy)) })
		expects := ""
		if h.ExpectSeconds > 0 {
			expects = "every " + bus.BriefDuration(time.Duration(h.ExpectSeconds)*time.Second)
		}
		return table.Row{h.Room, h.Name, topic, expects, expires, seenBy}
	})

	for _, line := range advice {
		a.Infof("%s", line)
	}
	return err
}

// showForwarders prints the status of the forwarders. The returned error carries a Nagios exit code for that status.
func showForwarders(a *cmdutil.App, forwarders []bus.ForwardInfo) error {
	countByStatus := map[string]int{}
	err := cmdutil.ShowList(a, forwarders, table.Row{"room", "name", "user", "status", "cursor", "worker"}, func(f bus.ForwardInfo) table.Row {
		countByStatus[f.Is]++ // Is holds the forwarder's status
		status := "running"
		worker := f.Holder
		switch f.Is {
		case bus.ForwarderStalled:
			status = "stalled"
			worker = strings.TrimSuffix(worker+": "+f.Why, ": ") // append the reason, if there is one
		case bus.ForwarderNoWorker:
			status = "no active worker"
			worker = "last seen " + cmdutil.AgeOf(a, f.Seen) + " ago"
		}
		return table.Row{f.Room, f.Name, f.Handle, status, f.Next, worker} // Next is the cursor
	})

	verdict := &diag.CheckResult{Line: "OK: " + wording.Pluralize(len(forwarders), "forwarder") + " running."}
	switch withoutWorker, stalled := countByStatus[bus.ForwarderNoWorker], countByStatus[bus.ForwarderStalled]; {
	case withoutWorker > 0:
		verdict.Code = int(diag.Critical)
		verdict.Line = "CRITICAL: " + wording.Pluralize(withoutWorker, "forwarder") + " without an active worker."
	case stalled > 0:
		verdict.Code = int(diag.Warning)
		verdict.Line = "WARNING: " + wording.Pluralize(stalled, "forwarder") + " stalled: the --exec command keeps failing."
	case len(forwarders) == 0:
		verdict.Line = "No forwarders. To start one: unibusctl room forward --help"
	}
	return cmp.Or(err, error(verdict))
}

func isMachineMember(m bus.MemberInfo) bool { return m.Kind().IsMachine() }
