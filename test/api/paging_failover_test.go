package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

const (
	alertCount      = 30 // alerts
	alertInterval   = 20 * time.Second
	escalationDelay = 10 * time.Second // --wait
)

// pageLog records the notifications that an on-call phone has received for each alert.
type pageLog struct {
	mu     sync.Mutex
	rings  map[string][]external.Notification // by the name of the alert, while it was unacknowledged
	closed map[string]bool                    // acknowledged or resolved
	wrong  []string
}

// record handles a notification. Each line is an unacknowledged alert, or names who acknowledged one.
func (r *pageLog) record(n external.Notification) {
	r.mu.Lock()
	defer r.mu.Unlock()
	open := map[string]bool{}
	for line := range strings.Lines(n.Message) {
		if name, _, found := strings.Cut(line, ":"); found && strings.HasPrefix(name, "Night") {
			open[name] = true
		}
	}
	for name := range r.rings {
		r.closed[name] = r.closed[name] || !open[name]
	}
	for name := range open {
		if r.closed[name] {
			r.wrong = append(r.wrong, fmt.Sprintf("called for %s, which was taken or over: %q", name, n.Message))
		}
		if n.IsUrgent() {
			r.rings[name] = append(r.rings[name], n)
		}
	}
}

// await waits until the phone has rung so often for an alert, and returns that notification.
func (r *pageLog) await(t *testing.T, name string, times int) (n external.Notification) {
	t.Helper()
	cluster.WaitFor(t, 45*time.Second, fmt.Sprintf("call %d for %s", times, name), func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		if len(r.rings[name]) < times {
			return errors.New("silence")
		}
		n = r.rings[name][times-1]
		return nil
	})
	return n
}

func (r *pageLog) waitClosed(t *testing.T, name string) {
	t.Helper()
	cluster.WaitFor(t, 45*time.Second, name+" to be over on the phone", func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		if !r.closed[name] {
			return errors.New("it is open")
		}
		return nil
	})
}

// pagerProcess is a machine that runs room call.
type pagerProcess struct {
	cmd    *exec.Cmd
	output *cluster.Buffer
}

func (c pagerProcess) isActive() bool {
	said := c.output.String()
	last := func(words ...string) (at int) {
		for _, w := range words {
			at = max(at, strings.LastIndex(said, w)+1)
		}
		return at
	}
	return last("is new, and begins", "takes over", "this process works") > last("waiting to take over")
}

func (c pagerProcess) kill() {
	_ = c.cmd.Process.Kill()
	_ = c.cmd.Wait()
}

// Alertmanager fires every 20 s for ten minutes, while the pager, its node, and the server that leads the room
// are killed in turn and come back. Each alert pages, none pages after it is acknowledged or resolved, and
// escalation happens on time.
func (h *hookWorld) testPagingSurvivesFailovers(t *testing.T) {
	if !cluster.Full {
		t.Skip("UNIBUS_FULL is not set: make monitoring. TestRooms/pager_escalates_until_acknowledged is shorter")
	}
	server, caller := external.StartNtfy(t), h.Add(t, "caller")
	h.Add(t, "ann")
	for _, who := range []string{"caller", "ann"} {
		h.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/"+who, jsonObject{"role": "writer"})
	}
	env := map[string]string{"UNIBUS_IDENTITY": caller.SeedFile(t)}
	call := []string{"room", "call", "alerts", "--ntfy", server.URL, "--wait", escalationDelay.String()}
	var link struct{ Page string }
	if res := h.CLIEnvironment(env, nil, append(call, "--link", "ann", "--json")...); json.Unmarshal([]byte(res.Stdout), &link) != nil {
		t.Fatalf("%+v", res)
	}
	phone := &pageLog{rings: map[string][]external.Notification{}, closed: map[string]bool{}}
	hearing, deaf := context.WithCancel(t.Context())
	var ear sync.WaitGroup
	ear.Go(func() {
		if err := server.Subscribe(hearing, filepath.Base(link.Page), phone.record); hearing.Err() == nil {
			t.Errorf("the phone hears nothing: %v", err)
		}
	})
	defer ear.Wait()
	defer deaf()

	var machines []pagerProcess
	start := func() {
		m := pagerProcess{h.CLICommand(env, call...), &cluster.Buffer{}}
		m.cmd.Stderr = m.output
		if err := m.cmd.Start(); err != nil {
			t.Fatal(err)
		}
		machines = append(machines, m)
	}
	working := func() (i int) {
		t.Helper()
		cluster.WaitFor(t, 30*time.Second, "one machine to work", func() error {
			if i = slices.IndexFunc(machines, pagerProcess.isActive); i < 0 {
				return errors.New("none does")
			}
			return nil
		})
		return i
	}
	kill := func(i int) {
		machines[i].kill()
		machines = slices.Delete(machines, i, i+1)
	}
	defer func() {
		for _, m := range machines {
			m.kill()
			if t.Failed() {
				t.Logf("--- room call ---\n%s", m.output)
			}
		}
	}()
	start()
	working()
	start()
	made := h.create(t, "night", 0)
	alert, _ := h.startAlertmanager(t, made.Secret, "  group_wait: 0s\n  group_interval: 1s\n")

	room := h.OpenRoom(t, h.Bob, "alerts")
	const calm, processDies, nodeDies, bothDie = "nobody dies", "the machine that calls dies", "its node dies", "the machine that calls and the leading server die"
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
			if dead, err = h.streamLeader(t.Context(), 1, bus.RoomStream("alerts")); err != nil {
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
		first := phone.await(t, name, 1)
		took[fault] = append(took[fault], first.At.Sub(fired))
		if dead != 0 {
			h.StartNode(dead)
		}
		switch n % 3 {
		case 0:
			server.PressButton(t, first, "")
		case 1:
			alert(name, time.Now())
		case 2: // nobody does anything until the next step
			due := first.At.Add(escalationDelay)
			if fault == calm && n%4 == 0 {
				cluster.WaitFor(t, 10*time.Second, "the room to know of the call", func() error { // otherwise the next machine repeats it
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
			second := phone.await(t, name, 2)
			if late := second.At.Sub(due); late > 5*time.Second || late < -time.Second {
				t.Errorf("%s: the next step comes %s after its time, or after the takeover", name, late)
			}
			server.PressButton(t, second, "")
		}
		phone.waitClosed(t, name)
	}
	for fault, all := range took {
		slices.Sort(all)
		t.Logf("from the alert to the call, when %s: median %s, all %s", fault, all[len(all)/2].Round(time.Millisecond), all)
	}
	late := time.Since(begun) - alertCount*alertInterval
	t.Logf("%d alerts, the last ended %s after its time", alertCount, late.Round(time.Second))
	phone.mu.Lock()
	defer phone.mu.Unlock()
	for _, w := range phone.wrong {
		t.Error(w)
	}
	for fault, most := range map[string]time.Duration{processDies: 8 * time.Second, nodeDies: 20 * time.Second, bothDie: 20 * time.Second} {
		if all := took[fault]; slices.Max(all) > most {
			t.Errorf("when %s, a call takes %s; at most %s is promised", fault, slices.Max(all), most)
		}
	}
	if all := took[calm]; all[len(all)/2] > time.Second {
		t.Errorf("half of the calls take over %s", all[len(all)/2])
	}
	h.WaitHealthy(time.Minute)
	h.AdminClient.Want(t, http.StatusOK, "GET", "/v1/rooms/alerts", nil)
}
