package rooms

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// pagingWorld is the room pages, in which ann is on call through the room oncall, and ben and alice may write too.
type pagingWorld struct {
	*roomsWorld
	ntfy     external.NtfyServer
	env      map[string]string // of the pager
	settings string
	people   map[string]*team.Person
	phones   map[string]*external.Phone
	pings    atomic.Int32
	active   *external.Pager
}

// The pager works with a real ntfy that has the guide's login. The steps build on each other.
func (r *roomsWorld) testPagerEscalatesUntilAcknowledged(t *testing.T) {
	w := &pagingWorld{
		roomsWorld: r, ntfy: external.StartNtfy(t), people: map[string]*team.Person{"alice": r.Alice}, phones: map[string]*external.Phone{},
	}
	for _, name := range []string{"caller", "ann", "ben", "gus"} {
		w.people[name] = r.Add(t, name)
	}
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "pages", "durable": true, "owner": "alice"})
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "oncall", "owner": "alice"})
	for _, path := range []string{"pages/members/caller", "pages/members/ann", "pages/members/ben", "oncall/members/caller"} {
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/"+path, jsonObject{"role": "writer"})
	}
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/oncall/members/ann", jsonObject{"role": "reader", "expires_at": time.Now().Add(time.Hour)})
	monitor := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { w.pings.Add(1) }))
	defer monitor.Close()
	w.env = map[string]string{"UNIBUS_IDENTITY": w.people["caller"].SeedFile(t)}
	w.settings = w.ntfy.WritePagerSettings(t, "export WAIT=10s", "PING="+monitor.URL)

	w.checkStatusNeedsAConfirmedPhone(t)
	w.checkStatusNeedsTheLogin(t)
	w.checkGuestIsNotOnCall(t)
	w.checkEscalationAcrossReleases(t)
	w.checkLostStepRoom(t)
	w.checkRevokedPagerStops(t)
}

// startPager starts the pager as its systemd unit does.
func (w *pagingWorld) startPager(t *testing.T) *external.Pager {
	t.Helper()
	return w.startPagerFrom(t, w.Bin)
}

// startPagerFrom starts the pager with the unibusctl in the directory bin.
func (w *pagingWorld) startPagerFrom(t *testing.T, bin string) *external.Pager {
	t.Helper()
	unit := cluster.ReadRepositoryFile(t, "deploy/systemd/unibus-call@.service")
	cmd := w.CLICommand(w.env, strings.Fields(regexp.MustCompile(`(?m)^ExecStart=\S+(.*)`).FindStringSubmatch(unit)[1])...)
	settings, err := os.ReadFile(w.settings)
	if err != nil {
		t.Fatal(err)
	}
	cmd.Path = filepath.Join(bin, "unibusctl")
	cmd.Env, cmd.Stdin = append(cmd.Env, "ROOM=pages"), bytes.NewReader(settings)
	return external.StartPager(t, cmd)
}

func (w *pagingWorld) runAs(t *testing.T, name string, args ...string) {
	t.Helper()
	if res := w.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": w.people[name].SeedFile(t)}, nil, args...); res.Code != 0 {
		t.Fatalf("%q: %+v", args, res)
	}
}

// subscribe subscribes a person's phone, and returns the notification that asks to confirm it.
func (w *pagingWorld) subscribe(t *testing.T, name string) external.Notification {
	t.Helper()
	res := w.CLIEnvironment(w.env, nil, "room", "pager", "pages", "--env-file", w.settings, "--link", name, "--json")
	var link struct{ Page string }
	if json.Unmarshal([]byte(res.Stdout), &link) != nil || res.Code != 0 || strings.Contains(res.Stdout+res.Stderr, "pa#ss") {
		t.Fatalf("%+v", res)
	}
	w.phones[name] = w.ntfy.Subscribe(t, link.Page)
	return w.phones[name].AwaitSilent(t, time.Time{}, "Press Confirm")
}

// awaitStatus waits until a pager has a status, with these words in its reason.
func (w *pagingWorld) awaitStatus(t *testing.T, name bus.HookName, status string, words ...string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprint(status, words), func() error {
		var list struct{ Forwards []bus.ForwardInfo }
		cluster.Wait(t.Context(), time.Second/4) // within the rate limit
		w.As(w.Alice).Want(t, http.StatusOK, "GET", "/v1/forwards?room=pages", nil).Decode(t, &list)
		for _, f := range list.Forwards {
			if f.Name == name && f.Is == status && !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(f.Why, word) }) {
				return nil
			}
		}
		return fmt.Errorf("%+v", list)
	})
}

// alert publishes an alert, and returns a time before it.
func (w *pagingWorld) alert(t *testing.T, text string) time.Time {
	t.Helper()
	start := time.Now()
	w.runAs(t, "alice", "room", "pub", "pages", text, "--topic", "alert")
	return start
}

// The pager prints its steps. It neither works nor pings until somebody of the first step has confirmed a phone.
func (w *pagingWorld) checkStatusNeedsAConfirmedPhone(t *testing.T) {
	confirm := w.subscribe(t, "ann")
	w.subscribe(t, "ben")
	w.subscribe(t, "alice")
	w.active = w.startPager(t)
	w.active.AwaitOutput(t, "step 1, at once: ann (on call in room oncall)\nstep 2, after 10s: alice, ann, ben (everybody)")
	w.awaitStatus(t, "call", bus.ForwarderStalled, "nobody of step 1 has a confirmed phone")
	if w.pings.Load() > 0 {
		t.Error("a stalled pager pings")
	}
	confirm.Press(t, "")
	w.awaitStatus(t, "call", bus.ForwarderActive)
	cluster.WaitFor(t, 30*time.Second, "a ping", func() error {
		if w.pings.Load() == 0 {
			return errors.New("there is none")
		}
		return nil
	})
}

// A wrong password, a login that cannot read button presses and phones that may not send them are each a reason to stall.
func (w *pagingWorld) checkStatusNeedsTheLogin(t *testing.T) {
	try := func(name bus.HookName, setting string, words ...string) {
		file := w.ntfy.WritePagerSettings(t, setting)
		p := external.StartPager(t, w.CLICommand(w.env, "room", "pager", "pages", "--name", string(name), "--from", "now", "--env-file", file))
		defer p.Kill()
		w.awaitStatus(t, name, bus.ForwarderStalled, words...)
	}
	try("password", "NTFY_PASSWORD=wrong", "pages cannot be sent", "401")
	w.ntfy.Run(t, "access", "phones", "ub*", "write-only")
	w.ntfy.Run(t, "access", "everyone", "ub*", "deny")
	try("rights", "NTFY_USER=phones", "phones cannot acknowledge", "acknowledgements from phones are not received")
	w.ntfy.Run(t, "access", "phones", "ub*", "read-write")
	w.ntfy.Run(t, "access", "everyone", "ub*", "write-only")
}

// An access request rings only for the room's owner, who can acknowledge it on the phone but not approve it. The guest
// is on call only after room add --expires.
func (w *pagingWorld) checkGuestIsNotOnCall(t *testing.T) {
	const request = "gus asks to be writer of room pages for 2h: look at a graph"
	start, alice := time.Now(), w.phones["alice"]
	w.runAs(t, "gus", "room", "request", "pages", "--for", "2h", "--why", "look at a graph")
	alice.AwaitRing(t, start, request).Press(t, "")
	alice.AwaitSilent(t, start, "Acknowledged by alice: "+request)
	w.As(w.people["gus"]).Want(t, http.StatusNotFound, "GET", "/v1/rooms/pages", nil)
	w.runAs(t, "alice", "room", "approve", "pages", "gus")
	w.subscribe(t, "gus")
	alice.AwaitSilent(t, start, "Closed: "+request)
	if all := w.phones["ann"].Since(start); len(all) > 0 {
		t.Errorf("somebody who cannot approve gets %+v", all)
	}
	start = w.alert(t, "site is down")
	w.phones["ben"].AwaitRing(t, start, "site is down").Press(t, "") // the step for everybody
	w.phones["ann"].AwaitSilent(t, start, "Acknowledged by ben: site is down")
	if all := w.phones["gus"].Since(start); len(all) > 0 || strings.Contains(w.active.Output.String(), ": gus") {
		t.Errorf("the guest is paged: %+v", all)
	}
	w.AdminClient.MustChange(t, "PUT", "/v1/rooms/pages/members/gus", jsonObject{"role": "writer", "expires_at": time.Now().Add(time.Hour)})
	w.active.AwaitOutput(t, "step 2, after 10s: gus (on call)")
	w.AdminClient.MustChange(t, "DELETE", "/v1/rooms/pages/members/gus", nil)
}

// A pager of the last release takes over from this one, and this one from it. Each continues the escalation, and
// accepts the other's button. A suspended user is named, gets nothing more, and cannot acknowledge.
func (w *pagingWorld) checkEscalationAcrossReleases(t *testing.T) {
	ann, ben := w.phones["ann"], w.phones["ben"]
	old := w.startPagerFrom(t, cluster.Released(t, cluster.Release12b))
	old.AwaitOutput(t, "waiting to take over")

	awaitRecord := func() { // without it the next pager would begin with step 1 again
		cluster.WaitFor(t, 30*time.Second, "the record of the page", func() error {
			cluster.Wait(t.Context(), time.Second/4) // within the rate limit
			if out := w.CLIEnvironment(w.env, nil, "room", "history", "pages", "--json").Stdout; strings.LastIndex(out, `"call.`) <
				strings.LastIndex(out, `"topic":"alert"`) {
				return errors.New("the room has none")
			}
			return nil
		})
	}

	start := w.alert(t, "backup failed")
	first := ann.AwaitRing(t, start, "backup failed")
	awaitRecord()
	w.active.Kill()
	ben.AwaitRing(t, start, "backup failed")
	first.Press(t, "")
	ann.AwaitSilent(t, start, "Acknowledged by ann: backup failed")

	w.active = w.startPager(t)
	w.active.AwaitOutput(t, "waiting to take over")
	start = w.alert(t, "disk full")
	byOld := ann.AwaitRing(t, start, "disk full")
	awaitRecord()
	old.Kill()
	bens := ben.AwaitRing(t, start, "disk full")
	w.AdminClient.MustChange(t, "POST", "/v1/users/ben/suspend", nil)
	suspended := time.Now()
	bens.Press(t, "")
	byOld.Press(t, "9") // a forged token
	ann.AwaitRing(t, start, "disk full\n\nNot paged: ben (suspended)")
	byOld.Press(t, "")
	ann.AwaitSilent(t, start, "Acknowledged by ann: disk full")
	if ann.Shows(byOld) || len(ben.Since(suspended)) > 0 {
		t.Errorf("the old notification shows: %t; the suspended user gets %+v", ann.Shows(byOld), ben.Since(suspended))
	}
}

// A pager that loses a room of --first says so. It still starts, pages the other steps, and accepts acknowledgements.
func (w *pagingWorld) checkLostStepRoom(t *testing.T) {
	w.AdminClient.MustChange(t, "DELETE", "/v1/rooms/oncall/members/caller", nil)
	w.active.Stop()
	w.active = w.startPager(t)
	w.awaitStatus(t, "call", bus.ForwarderStalled, "the step of room oncall is left out")
	start := w.alert(t, "fan failed")
	w.phones["alice"].AwaitRing(t, start, "fan failed").Press(t, "")
	w.phones["ann"].AwaitSilent(t, start, "Acknowledged by alice: fan failed")
}

// A revoked pager rings once, without a button, and stops. A restart rings no more.
func (w *pagingWorld) checkRevokedPagerStops(t *testing.T) {
	start := time.Now()
	w.AdminClient.MustChange(t, "POST", "/v1/users/caller/revoke", nil)
	notice := w.phones["ann"].AwaitRing(t, start, "has stopped")
	cluster.WaitFor(t, 30*time.Second, "the pager to stop", func() error {
		if !w.active.HasEnded() {
			return errors.New("it runs")
		}
		return nil
	})
	res := w.CLIEnvironment(w.env, nil, "room", "pager", "pages", "--env-file", w.settings)
	if all := w.phones["ann"].Since(start); res.Code != 1 || len(notice.Actions) > 0 || all[len(all)-1].ID != notice.ID {
		t.Errorf("%+v, and the phone has %+v", res, all)
	}
}
