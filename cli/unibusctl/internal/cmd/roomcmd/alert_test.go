package roomcmd

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// fixtureAlerts returns DiskFull (message 1), five times PodCrashLooping (2) and Backup (3), which ann has acknowledged.
func fixtureAlerts() []alerts.Alert {
	const one = `{"status":"firing","startsAt":"2027-01-31T11:40:00Z","labels":{%s},"annotations":{%s}}`
	var pods []string
	for i := range 5 {
		pods = append(pods, fmt.Sprintf(one,
			fmt.Sprintf(`"alertname":"PodCrashLooping","severity":"warning","pod":"api-%d","namespace":"pay"`, i),
			`"summary":"the pod restarts"`))
	}
	var state alerts.State
	for i, list := range []string{
		fmt.Sprintf(one, `"alertname":"DiskFull","severity":"critical","instance":"db1"`,
			`"summary":"/var is 97 % full","description":"It will be full in two hours.","runbook_url":"https://wiki.example.org/disk"`),
		strings.Join(pods, ","), fmt.Sprintf(one, `"alertname":"Backup"`, `"summary":"no backup for two days"`),
	} {
		state.Apply(client.Message{Seq: uint64(i + 1), Time: cmdtest.Now.Add(-time.Minute), Data: []byte(`{"alerts":[` + list + `]}`)},
			bus.MemberInfo{})
	}
	state.Do(alerts.Action{Verb: alerts.Ack, By: "ann"}, state.Open()[6:], cmdtest.Now.Add(-time.Hour))
	return state.Open()
}

// fixtureAlertList returns the first n alerts, or all for 0.
func fixtureAlertList(n int) []alertInfo {
	all := describeAlerts(map[bus.RoomID][]alerts.Alert{"alerts": fixtureAlerts()}, cmdtest.Now)
	if n > 0 {
		return all[:n]
	}
	return all
}

func showFixtureAck(a *cmdutil.App) error {
	return printAlertChange(a, "alerts", alerts.Action{Verb: alerts.Ack, By: "bob"}, messaging.AlertChange{Alerts: fixtureAlerts()[:6]})
}

// An action covers the alerts that the command line names, and is an error if that is none or is unclear.
func TestAlertOperands(t *testing.T) {
	open := fixtureAlerts()
	for _, c := range []struct {
		verb       alerts.Verb
		line, want string
	}{
		{alerts.Ack, "diskfull", "1"},
		{alerts.Ack, open[1].ID()[:4] + " " + open[1].ID(), "2"},
		{alerts.Snooze, open[1].GroupID(), "2 2 2 2 2"},
		{alerts.Ack, "#1 3", "1 3"}, // named alone, so it is taken over
		{alerts.Ack, "--all", "1 2 2 2 2 2"},
		{alerts.Resolve, "--all", "1 2 2 2 2 2 3"},
		{alerts.Unack, "", "3"},
		{alerts.Ack, "", "6 alerts match: specify which ones you mean, or use --all"},
		{alerts.Ack, "1 99", `room alerts: no open alert matches "99"`},
		{alerts.Unack, "DiskFull", "room alerts has no alert that can be unacknowledged"},
	} {
		o := alertActionOptions{Verb: c.verb, room: "alerts", all: c.line == "--all"}
		o.alertArgs = slices.DeleteFunc(strings.Fields(c.line), func(word string) bool { return word == "--all" })
		chosen, err := o.choose(open)
		var seqs []uint64
		for _, a := range chosen {
			seqs = append(seqs, a.Seq)
		}
		got := strings.Trim(fmt.Sprint(seqs), "[]")
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s %s: %s, want %s", c.verb, c.line, got, c.want)
		}
	}
}
