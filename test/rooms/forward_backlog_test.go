package rooms

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
)

// A forwarder skips a message only if it is told to. Without a position it needs --from, a message that its destination
// rejects stalls it, and the position survives while it is stopped. The steps that skip a message are those of the guide.
func (r *roomsWorld) testForwarderKeepsItsBacklog(t *testing.T) {
	const id = "backlog"
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": id, "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/backlog/members/alice", jsonObject{"role": "writer"})
	room, api, seed := r.OpenRoom(t, r.Alice, id), r.SDK(t, r.Alice), r.Alice.SeedFile(t)
	for _, text := range []string{"first;", strings.Repeat("x", 3000), "third;"} {
		_, err := room.Publish(timeoutContext(t), "alert", []byte(text))
		noError(t, err)
	}

	c := &cursorWorld{&world{r.World.World}}
	run := func(args ...string) cluster.Result {
		return r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": seed}, nil, args...)
	}
	waitForStatus := func(status string, next uint64) (f bus.ForwardInfo) {
		cluster.WaitFor(t, time.Minute, "a forwarder that is "+status, func() (err error) {
			if f, _, err = api.Forwarder(t.Context(), id, "forward"); err == nil && (f.Is != status || f.Next != next) {
				err = fmt.Errorf("%+v", f)
			}
			return err
		})
		return f
	}

	const limited = `text=$(cat); test ${#text} -le 1200 && echo "got $text"`
	forward := []string{"room", "forward", id, "--exec", limited}
	sub := []string{"room", "sub", id, "--exec", limited, "--count", "1", "--state", filepath.Join(t.TempDir(), "cursor")}
	for _, args := range [][]string{forward, sub} {
		cmd := r.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, args...)
		var output cluster.Buffer
		cmd.Stderr = &output
		noError(t, cmd.Start())
		kill := time.AfterFunc(cluster.Patience, func() { _ = cmd.Process.Kill() })
		err := cmd.Wait()
		kill.Stop()
		if cmd.ProcessState.ExitCode() != 2 || !strings.Contains(output.String(), "--from") {
			t.Fatalf("room %s starts without a position: %v: %s", args[1], err, output.String())
		}
	}
	if got := run(append(sub, "--from", "start")...); got.Code != 0 || got.Stdout != "got first;\n" {
		t.Errorf("room sub --from start: %+v", got)
	}

	// Both kinds of forwarder report their stall, which the alert counts.
	stalledSub := c.start(t, seed, sub...)
	stalled := c.start(t, seed, append(forward, "--from", "start")...)
	waitForStatus(bus.ForwarderStalled, 2)
	waitForListing := func(want string) {
		cluster.WaitFor(t, time.Minute, "the list of forwarders", func() error {
			all, err := api.Forwarders(t.Context(), id)
			var got []string
			for _, f := range all {
				got = append(got, fmt.Sprint(f.Name, " ", f.Is, " ", f.Next))
			}
			if err == nil && strings.Join(got, ", ") != want {
				err = fmt.Errorf("it is %q, want %s", got, want)
			}
			return err
		})
	}
	waitForListing("forward stuck 2, stalled-sub-exec stuck 2")
	stalledSub.stop()
	waitForListing("forward stuck 2")
	stalled.stop()
	stopped := waitForStatus(bus.ForwarderNoWorker, 2)

	noError(t, change.RefreshForwarders(timeoutContext(t), r.Store, 0 /* minAge */))
	if refreshed := waitForStatus(bus.ForwarderNoWorker, 2); refreshed.Revision == stopped.Revision || !refreshed.Seen.Equal(stopped.Seen) {
		t.Errorf("before the refresh: %+v, and after it: %+v", stopped, refreshed)
	}
	resumed := c.start(t, seed, append(forward, "--from", "now")...)
	resumed.waitForTexts(t, "starting at message 2")
	resumed.stop()
	waitForStatus(bus.ForwarderNoWorker, 2)

	if got := run("room", "forwarders", id, "--remove", "forward"); got.Code != 0 {
		t.Fatalf("%+v", got)
	}
	skipping := c.start(t, seed, append(forward, "--from", "3")...)
	skipping.waitForTexts(t, "got third;")
	skipping.stop()
	if output := stalled.String() + resumed.String() + skipping.String(); strings.Contains(output, "got x") {
		t.Errorf("a part of a message was forwarded: %.300s", output)
	}

	// A pager needs no --from, and pages for the alerts that were raised before it started.
	pager := c.start(t, seed, "room", "pager", id, "--exec", countAlertsCommand)
	pager.waitForTexts(t, "open=3;")
}
