package rooms

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// presenceRoom is a room whose members have been present in different ways.
type presenceRoom struct {
	*world
	owner *team.Person
}

// waitFor waits until node's report has the given states and silent nodes, and returns when each member was last seen.
func (r presenceRoom) waitFor(t *testing.T, node int, want string) map[bus.Handle]time.Time {
	t.Helper()
	seen := map[bus.Handle]time.Time{}
	cluster.WaitFor(t, 90*time.Second, want, func() error {
		resp, err := r.API(node, r.owner).Send(t.Context(), team.Request{Method: http.MethodGet, Path: "/v1/rooms/fleet/presence"})
		if err != nil {
			return err
		}
		var report bus.RoomPresence
		if resp.Status != http.StatusOK || json.Unmarshal(resp.Body, &report) != nil {
			return fmt.Errorf("got %s", resp)
		}
		var states []string
		for _, m := range report.Members {
			state := string(m.Handle) + " " + string(m.State)
			if m.LastSeen == nil {
				state += " never"
			} else {
				seen[m.Handle] = *m.LastSeen
			}
			states = append(states, state)
		}
		slices.Sort(states)
		if got := strings.Join(states, ", ") + "; silent " + fmt.Sprint(report.Silent); got != want {
			return fmt.Errorf("got %s", got)
		}
		return nil
	})
	return seen
}

// Owners, and nobody else, see who is connected and when the others were last seen. A silent node makes that unknown, and
// the times survive a lost disk and a restart of all nodes. The time of an outage does not count as absence.
func TestPresence(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Lease: cluster.ShortLease, Long: true})
	r := presenceRoom{w, w.AddUser("ann")}
	w.AddRoom("fleet", r.owner, bus.RoomOptions{})
	hosts := map[string]*team.Person{}
	for _, name := range []string{"cron", "http", "new", "on-n1", "on-n3"} {
		hosts[name] = w.AddUser(name)
		w.Join("fleet", hosts[name], bus.Writer)
	}
	connect := func(node int, name string) *nats.Conn {
		nc, err := w.Dial(node, append(hosts[name].Options(w.CA()), nats.NoReconnect())...)
		noError(t, err)
		t.Cleanup(nc.Close)
		return nc
	}
	before := time.Now().Truncate(time.Millisecond)
	connect(2, "cron").Close()
	connect(1, "on-n1")
	connect(3, "on-n3")
	w.API(3, hosts["http"]).Want(t, http.StatusOK, http.MethodGet, "/v1/me", nil)
	first := r.waitFor(t, 1, "ann offline, cron offline, http offline, new offline never, on-n1 connected, on-n3 connected; silent []")
	for _, name := range []bus.Handle{"cron", "http"} {
		if first[name].Before(before) || first[name].After(time.Now()) {
			t.Errorf("%s was last seen at %s, and was there after %s", name, first[name], before)
		}
	}
	r.checkCommands(t, hosts["on-n1"])

	reclaim := r.enrolAbsentHost(t)
	w.Kill(3)
	killed := time.Now()
	r.waitFor(t, 2, "ann unknown, cron unknown, http unknown, new unknown never, on-n1 connected, on-n3 unknown; silent [n3]")

	cluster.Hold(t, bus.MinAbsence/2, "an absent host keeps its handle while a node is dead", func() error {
		if reclaim.try() == nil {
			return errors.New("another key has it")
		}
		return nil
	})

	wantSameTimes := func(when string, got map[bus.Handle]time.Time) {
		t.Helper()
		for _, name := range []bus.Handle{"cron", "http"} {
			if got[name].Sub(first[name]).Abs() > time.Second { // each node has its own time of an event
				t.Errorf("%s, %s was last seen at %s, and not at %s", when, name, got[name], first[name])
			}
		}
	}
	noError(t, os.RemoveAll(filepath.Join(w.NodeDir(3), "presence.json")))
	outage := time.Since(killed)
	w.StartNode(3)
	wantSameTimes("after n3 has lost its file",
		r.waitFor(t, 3, "ann offline, cron offline, http offline, new offline never, on-n1 connected, on-n3 offline; silent []"))
	cluster.WaitFor(t, 2*time.Minute, "a rebuilt host gets the handle", reclaim.try)
	if observed := time.Since(reclaim.since) - outage; observed < bus.MinAbsence {
		t.Errorf("the handle was free after %s of absence, and an outage of %s", observed, outage)
	}

	for _, node := range w.Nodes() {
		w.Term(node, cluster.Membership)
	}
	for _, node := range w.Nodes() {
		w.StartNode(node, cluster.Membership)
	}
	wantSameTimes("after a restart of all nodes",
		r.waitFor(t, 1, "ann offline, cron offline, http offline, new offline never, on-n1 connected, on-n3 offline; silent []"))
}

// absentHost is a host that has enrolled, and never connects.
type absentHost struct {
	since time.Time
	try   func() error // enrols a new key with its handle
}

func (r presenceRoom) enrolAbsentHost(t *testing.T) absentHost {
	invite, err := r.SDK(t, r.Admin).CreateInvite(timeoutContext(t), bus.NewInvite{
		Role: bus.Member, Reusable: &bus.InviteReuse{MaxUses: 1, Handles: "web-*", ReclaimAfter: int64(bus.MinAbsence / time.Second)},
	})
	noError(t, err)
	since, rebuilt := time.Now(), r.SDK(t, team.NewPerson(t, "rebuilt"))
	_, err = r.SDK(t, team.NewPerson(t, "web-1")).EnrollHost(timeoutContext(t), invite.Token, "web-1")
	noError(t, err)
	return absentHost{since, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := rebuilt.Enroll(ctx, invite.Token, "web-1")
		return err
	}}
}

// checkCommands checks who gets the presence, that a pipe gets it only on request, and that machines can be marked.
func (r presenceRoom) checkCommands(t *testing.T, writer *team.Person) {
	outsider, key := r.AddUser("outsider"), team.NewPerson(t, "db-1").Key().NKey()
	access := filepath.Join(t.TempDir(), "access.yaml")
	noError(t, os.WriteFile(access, []byte("users:\n  cron:\n    machine: true\n"), 0o600))
	for _, c := range []struct {
		as         *team.Person
		line       string
		code       int
		has, lacks string
	}{
		{r.owner, "room members fleet --presence", 0, "connected", ""},
		{r.owner, "room members fleet", 0, "on-n1", "connected"},
		{r.owner, "room members fleet --json", 0, "on-n1", "connected"},
		{writer, "room members fleet --presence", 1, "only an owner", "on-n3"},
		{r.Admin, "room members fleet --presence", 1, "only an owner", "on-n3"},
		{outsider, "room members fleet --presence", 1, "no room fleet", "on-n3"},
		{r.Admin, "--direct room members fleet --presence", 2, "--direct", "on-n3"},

		{writer, "user set on-n1 --machine", 1, "only an admin", ""},
		{r.Admin, "user set on-n1 --machine", 0, "a machine", "already"},
		{r.Admin, "user set on-n1 --machine", 0, "already", ""},
		{r.owner, "room members fleet --machines --presence --json", 0, `"state": "connected"`, "on-n3"},
		{r.Admin, "user add --machine --handle db-1 --sign-pub " + key, 0, "a machine", ""},
		{r.Admin, "apply --yes " + access, 0, "mark cron as a machine", "as a person"},
		{r.Admin, "user set on-n1 --machine=false", 0, "a person", ""},
		{r.Admin, "user list --machines --names", 0, "cron\ndb-1\n", "on-n1"},
		{r.Admin, "access export", 0, "machine: true", ""},
	} {
		res := team.RetryCommand(func() cluster.Result {
			return r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": c.as.SeedFile(t)}, nil, strings.Fields(c.line)...)
		})
		out := res.Stdout + res.Stderr
		if res.Code != c.code || !strings.Contains(out, c.has) || (c.lacks != "" && strings.Contains(out, c.lacks)) {
			t.Errorf("%s as %s: %+v, want exit code %d with %q and without %q", c.line, c.as.Name, res, c.code, c.has, c.lacks)
		}
	}
	notMember := r.API(1, outsider).Do(t, http.MethodGet, "/v1/rooms/fleet/presence", nil)
	if notMember.Status != http.StatusNotFound {
		t.Errorf("a non-member gets %s", notMember)
	}
}
