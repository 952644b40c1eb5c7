package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

const (
	alertCount      = 30 // alerts
	alertInterval   = 20 * time.Second
	escalationDelay = 10 * time.Second // --wait
)

// checkNoPageAfterEnd fails if an alert has rung after the phone was told of its acknowledgement or end.
func checkNoPageAfterEnd(t *testing.T, phone *external.Phone) {
	t.Helper()
	ended := map[string]bool{}
	for _, n := range phone.Since(time.Time{}) {
		for _, name := range regexp.MustCompile(`Night\d+`).FindAllString(n.Message, -1) {
			if n.Sounds && ended[name] {
				t.Errorf("%s rings after its end: %q", name, n.Message)
			}
			ended[name] = ended[name] || !n.Sounds
		}
	}
}

// Alertmanager fires every 20 s for ten minutes, while the pager, its node, and the server that leads the room
// are killed in turn and come back. Each alert pages, none pages after it is acknowledged or resolved, and
// escalation happens on time.
func (h *hookWorld) testPagingSurvivesFailovers(t *testing.T) {
	cluster.RequireFull(t)
	server, caller := external.StartNtfy(t), h.Add(t, "caller")
	h.Add(t, "ann")
	for _, who := range []string{"caller", "ann"} {
		h.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/"+who, jsonObject{"role": "writer"})
	}
	env := map[string]string{"UNIBUS_IDENTITY": caller.SeedFile(t)}
	settings := server.WritePagerSettings(t, "FIRST=", "QUOTA=0", "WAIT="+escalationDelay.String())
	call := []string{"room", "pager", "alerts", "--from", "now", "--env-file", settings}
	var link struct{ Page string }
	if res := h.CLIEnvironment(env, nil, append(call, "--link", "ann", "--json")...); json.Unmarshal([]byte(res.Stdout), &link) != nil {
		t.Fatalf("%+v", res)
	}
	phone := server.Subscribe(t, link.Page)

	var machines []*external.Pager
	start := func() { machines = append(machines, external.StartPager(t, h.CLICommand(env, call...))) }
	working := func() (i int) {
		t.Helper()
		cluster.WaitFor(t, 30*time.Second, "one machine to work", func() error {
			if i = slices.IndexFunc(machines, (*external.Pager).IsActive); i < 0 {
				return errors.New("none does")
			}
			return nil
		})
		return i
	}
	kill := func(i int) {
		machines[i].Kill()
		machines = slices.Delete(machines, i, i+1)
	}
	start()
	working()
	start()
	made := h.create(t, "night", 0)
	alert, _ := h.startAlertmanager(t, made.Secret, "  group_wait: 0s\n  group_interval: 1s\n")

	room := h.OpenRoom(t, h.Bob, "alerts")
	const calm, processDies, nodeDies, bothDie = "nobody dies", "the active pager dies", "its node dies", "the active pager and the leading server die"
	took := map[string][]time.Duration{}
	faults := []string{calm, processDies, calm, nodeDies, calm, bothDie}
	begun := time.Now()
	for n := range alertCount {
		cluster.Wait(t.Context(), time.Until(begun.Add(time.Duration(n)*alertInterval)))
		name, fault, dead := fmt.Sprintf("Night%d", n), faults[n%len(faults)], 0
		switch fault {
		case processDies:
			kill(working())
		case nodeDies:
			kill(1 - working()) // what is connected now belongs to the other
			var at []string
			cluster.WaitFor(t, 10*time.Second, "one connection of the caller", func() error {
				if at = h.OpenConnections(h.Sys(), caller); len(at) != 1 {
					return fmt.Errorf("%q", at)
				}
				return nil
			})
			for _, i := range h.Nodes() {
				if strings.HasPrefix(at[0], h.Node(i)+"/") {
					dead = i
				}
			}
			h.Kill(dead)
		case bothDie:
			var err error
			if dead, err = h.streamLeader(t.Context(), 1, protocol.RoomStream("alerts")); err != nil {
				t.Fatal(err)
			}
			kill(working())
			h.Kill(dead)
		}
		fired := time.Now()
		alert(name, fired.Add(time.Hour))
		if len(machines) < 2 {
			start()
		}
		first := phone.AwaitRing(t, fired, name+":")
		took[fault] = append(took[fault], first.At.Sub(fired))
		if dead != 0 {
			h.StartNode(dead)
		}
		switch n % 3 {
		case 0:
			first.Press(t, "")
		case 1:
			alert(name, time.Now())
		case 2: // nobody does anything until the next step
			due := first.At.Add(escalationDelay)
			if fault == calm && n%4 == 0 {
				cluster.WaitFor(t, 10*time.Second, "the room to know of the page", func() error { // otherwise the next machine repeats it
					last, err := room.History(t.Context(), sdk.MessageQuery{Newest: true, Limit: 1})
					if err == nil && (len(last) == 0 || !strings.HasPrefix(last[0].Topic, "call.")) {
						err = errors.New("it does not")
					}
					return err
				})
				kill(working())
				start()
				working()
				if now := time.Now(); now.After(due) {
					due = now
				}
			}
			second := phone.AwaitRing(t, first.At.Add(1), name+":")
			if late := second.At.Sub(due); late > 5*time.Second || late < -time.Second {
				t.Errorf("%s: the next step comes %s after its time, or after the takeover", name, late)
			}
			second.Press(t, "")
		}
		phone.AwaitSilent(t, fired, name+":")
	}
	for fault, all := range took {
		slices.Sort(all)
		t.Logf("from the alert to the page, when %s: median %s, all %s", fault, all[len(all)/2].Round(time.Millisecond), all)
	}
	late := time.Since(begun) - alertCount*alertInterval
	t.Logf("%d alerts, the last ended %s after its time", alertCount, late.Round(time.Second))
	checkNoPageAfterEnd(t, phone)
	for fault, most := range map[string]time.Duration{processDies: 8 * time.Second, nodeDies: 20 * time.Second, bothDie: 20 * time.Second} {
		if all := took[fault]; slices.Max(all) > most {
			t.Errorf("when %s, a page takes %s; at most %s is promised", fault, slices.Max(all), most)
		}
	}
	if all := took[calm]; all[len(all)/2] > time.Second {
		t.Errorf("half of the pages take over %s", all[len(all)/2])
	}
	h.WaitHealthy(time.Minute)
	h.AdminClient.Want(t, http.StatusOK, "GET", "/v1/rooms/alerts", nil)
	h.revoke(t, "night")
}
