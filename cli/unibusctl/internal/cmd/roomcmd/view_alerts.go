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
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// maxUnfoldedAlerts is the largest group of similar alerts that a terminal shows as individual rows.
const maxUnfoldedAlerts = 3

// alertInfo is the JSON of an alert.
type alertInfo struct {
	Room        bus.RoomID        `json:"room"`
	ID          string            `json:"id"`
	GroupID     string            `json:"group_id"`
	Seq         uint64            `json:"seq" doc:"The message that first reported the alert."`
	Status      alerts.Status     `json:"status" doc:"One of firing, acknowledged and snoozed."`
	By          string            `json:"by,omitempty" doc:"Who acknowledged or snoozed the alert."`
	Until       time.Time         `json:"until,omitzero" doc:"When the snooze ends."`
	Severity    string            `json:"severity"`
	Name        string            `json:"name"`
	Summary     string            `json:"summary,omitempty"`
	Description string            `json:"description,omitempty"`
	Where       string            `json:"where,omitempty"`
	Labels      map[string]string `json:"labels,omitempty"`
	Links       []string          `json:"links,omitempty"`
	StartsAt    time.Time         `json:"starts_at"`
	LastSeen    time.Time         `json:"last_seen" doc:"When the alert was last reported."`

	level alerts.Severity
}

// describeAlerts converts the open alerts of several rooms for output. It sorts those that need a response first, and
// then by severity, room and age.
func describeAlerts(open map[bus.RoomID][]alerts.Alert, now time.Time) []alertInfo {
	infos := []alertInfo{}
	for room, roomAlerts := range open {
		for _, a := range roomAlerts {
			if a.AutoGranted { // not a real alert, only a notice that access was granted automatically
				continue
			}
			infos = append(infos, alertInfo{
				Room: room, ID: a.ID(), GroupID: a.GroupID(), Seq: a.Seq, Status: a.Status(now), By: cmp.Or(a.AckedBy, a.SnoozedBy),
				Until: cmp.Or(a.AckedUntil, a.SnoozedUntil).UTC(), Severity: a.Level().String(), level: a.Level(),
				Name: a.Name, Summary: a.Summary, Description: a.Description, Where: a.Where(), Labels: a.Labels, Links: a.Links,
				StartsAt: cmp.Or(a.Since, a.At).UTC(), LastSeen: cmp.Or(a.LastSeen, a.At).UTC(),
			})
		}
	}

	// By is empty until someone acknowledges or snoozes an alert, so comparing min(len(By), 1) puts unanswered alerts
	// first.
	slices.SortStableFunc(infos, func(a, b alertInfo) int {
		return cmp.Or(cmp.Compare(min(len(a.By), 1), min(len(b.By), 1)), cmp.Compare(b.level, a.level),
			cmp.Compare(a.Room, b.Room), cmp.Compare(a.Seq, b.Seq))
	})
	return infos
}

// headline returns a one-line description of the alert: its name, the affected host or pod, and its summary.
func (i alertInfo) headline() string {
	text := i.Name
	if i.Where != "" {
		text += " (" + i.Where + ")"
	}
	if i.Summary != "" {
		text += ": " + i.Summary
	}
	return text
}

// printAlerts prints a list of alerts: as a short table in a terminal, in detail with --verbose, and otherwise as rows
// or JSON.
func printAlerts(a *cmdutil.App, all []alertInfo) error {
	if len(all) == 0 {
		a.Infof("No alerts are open.")
	}
	switch {
	case a.IsBrief():
		return showAlerts(a, all)
	case a.IsPretty() && !a.JSON:
		return showAlertDetails(a, all)
	}
	return printAlertRows(a, map[string]any{"alerts": all}, all)
}

func printAlertRows(a *cmdutil.App, doc any, all []alertInfo) error {
	return term.PrintRows(&a.Console, doc, all, table.Row{"room", "id", "severity", "status", "by", "since", "alert"},
		func(i alertInfo) table.Row {
			return table.Row{i.Room, i.ID, i.Severity, i.Status, cmp.Or(i.By, "-"), wording.FormatTime(&i.StartsAt), i.headline()}
		})
}

// foldAlerts replaces each large group of alerts with a single entry that has the group's ID. It groups only alerts
// with the same room, group ID, status and responding user.
func foldAlerts(all []alertInfo) (out []alertInfo) {
	key := func(i alertInfo) string { return fmt.Sprint(i.Room, " ", i.GroupID, " ", i.Status, " ", i.By) }
	groups := map[string][]alertInfo{}
	for _, i := range all {
		groups[key(i)] = append(groups[key(i)], i)
	}

	for _, info := range all {
		switch group := groups[key(info)]; {
		case len(group) <= maxUnfoldedAlerts:
			out = append(out, info)
		case group[0].ID == info.ID: // the group's first alert stands for all of them
			info.ID = info.GroupID
			info.Name = fmt.Sprintf("%d × %s", len(group), info.Name)

			// Where is the affected host or pod. If the group has several, show the first one and an ellipsis.
			if slices.ContainsFunc(group, func(other alertInfo) bool { return other.Where != info.Where }) {
				info.Where = strings.TrimPrefix(info.Where+", …", ", ")
			}
			out = append(out, info)
		}
	}
	return out
}

// showAlerts prints a table of alerts for a terminal, with large groups folded into one row, and suggests how to
// acknowledge the most urgent one.
func showAlerts(a *cmdutil.App, all []alertInfo) error {
	hasSeveralRooms := slices.ContainsFunc(all, func(i alertInfo) bool { return i.Room != all[0].Room })
	err := cmdutil.ShowList(a, foldAlerts(all), table.Row{"room", "id", "severity", "status", "age", "alert"}, func(info alertInfo) table.Row {
		room := bus.RoomID("") // an empty column is omitted
		status := string(info.Status)
		if hasSeveralRooms {
			room = info.Room
		}
		text := info.headline()
		if info.Status == alerts.Acknowledged {
			status = "acked"
		}

		// By is the user who has acknowledged or snoozed the alert. The result looks like "DiskFull [alice, 5m left]".
		if info.By != "" {
			text += " [" + info.By + describeTimeLeft(a, info.Until) + "]"
		}
		return table.Row{room, info.ID, info.Severity, status, cmdutil.AgeOf(a, info.StartsAt), text}
	})

	// The list is sorted, with the most urgent unanswered alert first.
	if len(all) > 0 && all[0].Status == alerts.Firing {
		a.Infof("Next: %s", bus.Command("unibusctl alert ack %s %s", all[0].Room, foldAlerts(all)[0].ID))
	}
	return err
}

// describeTimeLeft returns a suffix such as ", 5m left" for an acknowledgement or snooze that ends at until. It returns ""
// once that time has passed; an acknowledgement then lasts only because the alert is no longer being reported.
func describeTimeLeft(a *cmdutil.App, until time.Time) string {
	if left := until.Sub(cmdutil.ClusterNow(a)); left > 0 {
		return ", " + wording.FormatDuration(max(left.Round(time.Minute), time.Minute)) + " left"
	}
	return ""
}

// showAlertDetails prints each alert as a block of fields, with blank lines between them.
func showAlertDetails(a *cmdutil.App, all []alertInfo) error {
	for index, info := range all {
		var fields cmdutil.FieldList
		fields.Add("Alert", info.Name)
		fields.Add("ID", fmt.Sprintf("%s, message #%d of room %s", info.ID, info.Seq, info.Room))
		fields.Add("Severity", info.Severity)
		if info.By == "" {
			fields.Add("Status", info.Status)
		} else {
			fields.Add("Status", fmt.Sprintf("%s by %s%s", info.Status, info.By, describeTimeLeft(a, info.Until)))
		}
		fields.Add("Since", fmt.Sprintf("%s, last reported %s ago", wording.FormatTime(&info.StartsAt), cmdutil.AgeOf(a, info.LastSeen)))
		fields.Add("Summary", info.Summary)
		fields.Add("Description", info.Description)

		var labels []string
		for name, value := range info.Labels {
			labels = append(labels, name+"="+value)
		}
		slices.Sort(labels)
		fields.Add("Labels", cmp.Or(strings.Join(labels, " "), info.Where)) // a one-off alert has no labels, only its topic
		for _, link := range info.Links {
			fields.Add("Link", link)
		}

		if index > 0 {
			if err := a.PrintText("\n"); err != nil {
				return err
			}
		}
		if err := a.PrintFields(fields); err != nil {
			return err
		}
	}
	return nil
}

// printAlertChange prints the alerts that act has affected, in their state after the action.
func printAlertChange(a *cmdutil.App, room bus.RoomID, act alerts.Action, change messaging.AlertChange) error {
	now := cmdutil.ClusterNow(a)
	after := make([]alerts.Alert, len(change.Alerts))
	for n, alert := range change.Alerts {
		after[n] = alert.After(act, now)
	}
	infos := describeAlerts(map[bus.RoomID][]alerts.Alert{room: after}, now)
	if act.Verb == alerts.Resolve {
		// After leaves a resolved alert unchanged, so set its status here.
		for n := range infos {
			infos[n].Status = "resolved"
			infos[n].By = act.By
			infos[n].Until = time.Time{}
		}
	}

	if a.JSON || !a.IsPretty() {
		return printAlertRows(a, map[string]any{"room": room, "seq": change.Seq, "alerts": infos}, infos)
	}

	summary := fmt.Sprintf("%s %s in room %s", act.Verb.Past(), wording.Pluralize(len(infos), "alert"), room)
	if act.Verb == alerts.Ack || act.Verb == alerts.Snooze {
		summary += " for " + bus.BriefDuration(act.Duration())
	}
	err := a.Printf("%s%s:", strings.ToUpper(summary[:1]), summary[1:])

	if a.IsBrief() {
		infos = foldAlerts(infos)
	}
	for _, i := range infos {
		err = cmp.Or(err, a.PrintDataLine(fmt.Sprintf("%s  %s", i.ID, i.headline())))
	}
	return err
}

// printTestAlert prints the ID of a new test alert and, in a terminal, what to do next.
func printTestAlert(a *cmdutil.App, room bus.RoomID, raised alerts.Alert) error {
	switch {
	case a.JSON:
		return a.Print(map[string]any{"room": room, "seq": raised.Seq, "id": raised.ID()}, nil)
	case !a.IsPretty():
		return a.Printf("%s", raised.ID())
	}

	err := a.Printf("Raised test alert %s in room %s.", raised.ID(), room)
	a.Infof("If nobody is paged: %s", bus.Command("unibusctl room forwarders %s", room))
	a.Infof("To resolve the test alert: %s", bus.Command("unibusctl alert resolve %s %s", room, raised.ID()))
	return err
}
