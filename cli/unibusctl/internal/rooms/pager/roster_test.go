package pager

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// The steps, who is skipped, and whether the pager works follow from the members and the time.
func TestSchedule(t *testing.T) {
	requested := func(m *bus.MemberInfo) { m.ByRequest = true }
	granted := func(m *bus.MemberInfo) { m.Through = "dev" }
	lapses := func(m *bus.MemberInfo) { m.UserExpiresAt = new(testStart.Add(time.Minute)) }
	isSuspended := func(m *bus.MemberInfo) { m.UserStatus = bus.Suspended }
	isMachine := func(m *bus.MemberInfo) { m.Machine = true }
	ann, bob := writer("ann"), writer("bob")
	room := func(members ...bus.MemberInfo) []stepRoom { return []stepRoom{{Room: "oncall", Members: members}} }
	type members = []bus.MemberInfo
	for name, c := range map[string]struct {
		members        members
		first          []stepRoom
		steps, skipped string
		problem        string
	}{
		"no shift":            {members: members{ann, bob}, steps: "ann,bob"},
		"a shift":             {members: members{writer("ann", onShift), bob}, steps: "ann ann,bob"},
		"a shift has ended":   {members: members{writer("ann", until(time.Minute)), bob}, steps: "bob"},
		"an approved request": {members: members{ann, writer("gus", onShift, requested)}, steps: "ann"},
		"grant-to":            {members: members{ann, writer("gus", onShift, granted)}, steps: "ann"},
		"only a guest":        {members: members{writer("gus", onShift, requested)}, steps: "gus"},
		"a writer requests more": {
			members: members{ann, writer("bob", onShift, requested, func(m *bus.MemberInfo) { m.Afterwards = bus.Writer })}, steps: "ann,bob",
		},
		"a machine":            {members: members{ann, writer("web-1", onShift, isMachine)}, first: room(writer("web-2", isMachine)), steps: "ann"},
		"a reader":             {members: members{ann, writer("bob", onShift, func(m *bus.MemberInfo) { m.Role = bus.Reader })}, steps: "ann"},
		"a revoked key":        {members: members{ann, writer("bob", func(m *bus.MemberInfo) { m.UserStatus = bus.Revoked })}, steps: "ann"},
		"a shift in a room":    {members: members{ann, bob}, first: room(writer("ann", onShift), bob), steps: "ann ann,bob"},
		"a guest in that room": {members: members{ann, bob}, first: room(ann, writer("bob", onShift, requested)), steps: "ann ann,bob"},
		"its owner only manages": {
			members: members{ann, bob}, first: room(ann, writer("cat")), steps: "ann ann,bob", skipped: "cat (may not write in the room)",
		},
		"on call, but not a writer": {
			members: members{ann}, first: room(writer("cat", onShift)), steps: "ann", skipped: "cat (may not write in the room)",
			problem: "cat is on call, and is not paged",
		},
		"a lost room": {
			members: members{ann}, first: []stepRoom{{Room: "oncall", Lost: true}}, steps: "ann", problem: "the step of room oncall is left out",
		},
		"the access on call lapses": {
			members: members{writer("ann", onShift, lapses), bob}, steps: "bob", skipped: "ann (access expired)",
			problem: "ann is on call, and is not paged: access expired",
		},
		"all are on call, and one lapses": {
			members: members{writer("ann", lapses), bob}, steps: "bob", skipped: "ann (access expired)", problem: "ann is on call",
		},
		"a colleague is suspended": {members: members{ann, writer("bob", isSuspended)}, steps: "ann", skipped: "bob (suspended)"},
		"suspended on call": {
			members: members{ann, writer("bob", onShift, isSuspended)}, steps: "ann", skipped: "bob (suspended)", problem: "bob is on call",
		},
		"nobody": {problem: "nobody can be paged"},
	} {
		r := newRoster(c.members...)
		r.First = c.first
		plan := r.scheduleAt(testStart.Add(time.Hour))
		var steps []string
		for _, s := range plan.steps {
			steps = append(steps, joinHandles(s.people, ","))
		}
		skipped := strings.TrimPrefix(formatSkipped(plan.skipped), "Not paged: ")
		problem := checkSchedule(r, plan, nil)
		if strings.Join(steps, " ") != c.steps || skipped != c.skipped || (problem == nil) != (c.problem == "") ||
			!strings.Contains(fmt.Sprint(problem), c.problem) {
			t.Errorf("%s: the steps are %q, skipped is %q, and the problem %v", name, steps, skipped, problem)
		}
	}
}

// One confirmed phone in the first step is enough for the status works.
func TestFirstStepNeedsAConfirmedPhone(t *testing.T) {
	r := withOnCall()
	plan := r.scheduleAt(testStart)
	if err := checkSchedule(r, plan, []bus.Handle{"bob"}); err != nil {
		t.Error(err)
	}
	if err := checkSchedule(r, plan, []bus.Handle{"ann"}); err == nil || !strings.Contains(err.Error(), "--link ann") {
		t.Error(err)
	}
}

// A person is told a day before their access lapses. Afterwards they are told, and so is whoever is paged instead.
func TestLapseIsAnnounced(t *testing.T) {
	r := newRoster(writer("ann", onShift, func(m *bus.MemberInfo) { m.UserExpiresAt = new(testStart.Add(48 * time.Hour)) }), writer("bob"))
	for hours, want := range map[time.Duration]string{
		23: "",
		25: "[ann] The access of ann expires on Sun 3 Jan 22:00 UTC",
		49: "[bob ann] ann is not paged for room alerts: access expired",
	} {
		got := ""
		for _, n := range r.notesAt(testStart.Add(hours * time.Hour)) {
			got += fmt.Sprint(n.to, " ", n.text)
		}
		if !strings.HasPrefix(got, want) || (want == "" && got != "") {
			t.Errorf("after %d hours: %s", hours, got)
		}
	}
}
