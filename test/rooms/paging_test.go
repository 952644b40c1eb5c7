package rooms

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// An alert pages all phones repeatedly until one person acknowledges it. A standby pager takes over when the
// first is killed. A suspended user gets no further pages and cannot acknowledge.
func (r *roomsWorld) testPagerEscalatesUntilAcknowledged(t *testing.T) {
	server := external.StartNtfy(t)
	caller, ann := r.Add(t, "caller"), r.Add(t, "ann")
	r.Add(t, "ben")
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "oncall", "durable": true, "owner": "alice"})
	for _, who := range []string{"caller", "ann", "ben"} {
		r.AdminClient.MustChange(t, "PUT", "/v1/rooms/oncall/members/"+who, jsonObject{"role": "writer"})
	}
	env := map[string]string{"UNIBUS_IDENTITY": caller.SeedFile(t)}
	topic := func(who string) string {
		res := r.CLIEnvironment(env, nil, "room", "call", "oncall", "--ntfy", server.URL, "--link", who, "--json")
		var link struct{ Page string }
		if json.Unmarshal([]byte(res.Stdout), &link) != nil || res.Code != 0 {
			t.Fatalf("%+v", res)
		}
		return filepath.Base(link.Page)
	}
	annHears, benHears := topic("ann"), topic("ben")
	start := func() *exec.Cmd {
		cmd := r.CLICommand(env, "room", "call", "oncall", "--ntfy", server.URL, "--wait", "10s")
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		return cmd
	}
	holder := func() (f bus.ForwardInfo) {
		var list struct{ Forwards []bus.ForwardInfo }
		r.As(ann).Want(t, http.StatusOK, "GET", "/v1/forwards?room=oncall", nil).Decode(t, &list)
		if len(list.Forwards) == 1 {
			f = list.Forwards[0]
		}
		return f
	}
	first := start()
	cluster.WaitFor(t, 20*time.Second, "the first machine to work", func() error {
		if holder().Holder == "" {
			return errors.New("nobody does")
		}
		return nil
	})
	start()
	wantText := func(who, text string, rings int) external.Notification {
		t.Helper()
		var last external.Notification
		cluster.WaitFor(t, 30*time.Second, text, func() error {
			all, err := server.Notifications(who)
			if err != nil {
				return err
			}
			rang := len(slices.DeleteFunc(slices.Clone(all), func(n external.Notification) bool { return !n.IsUrgent() }))
			if len(all) > 0 {
				last = all[len(all)-1]
			}
			if last.Message != text || rang < rings {
				return fmt.Errorf("%q, and it rang %d times", last.Message, rang)
			}
			return nil
		})
		return last
	}
	alice := r.OpenRoom(t, r.Alice, "oncall")
	if _, err := alice.Publish(timeoutContext(t), "alert", []byte("backup failed")); err != nil {
		t.Fatal(err)
	}
	wantText(annHears, "backup failed", 1)
	called := wantText(benHears, "backup failed", 2) // the next step
	was := holder().Holder
	_ = first.Process.Signal(syscall.SIGKILL)
	wantText(annHears, "backup failed", 4) // by the other machine
	if now := holder().Holder; now == was {
		t.Errorf("%s works still", now)
	}
	r.AdminClient.MustChange(t, "POST", "/v1/users/ben/suspend", nil)
	server.PressButton(t, called, "")
	server.PressButton(t, wantText(annHears, "backup failed", 5), "9") // 91-1: another alert
	received, err := server.Notifications(benHears)
	if err != nil {
		t.Fatal(err)
	}
	newest := wantText(annHears, "backup failed", 6)
	if all, err := server.Notifications(benHears); err != nil || len(all) != len(received) {
		t.Errorf("somebody who was suspended hears %d more, %v", len(all)-len(received), err)
	}
	server.PressButton(t, newest, "")
	wantText(annHears, "ann has it: backup failed", 0)
	text := func() (all []string) {
		for _, m := range r.storedMessages(t, "oncall") {
			if strings.HasPrefix(m.Topic, "ack.") {
				all = append(all, m.Topic)
			}
		}
		return all
	}
	if all := text(); len(all) != 1 || all[0] != "ack.1-1.ann" {
		t.Errorf("who has it: %q", all)
	}
	if _, err := alice.Publish(timeoutContext(t), "alert", []byte("disk full")); err != nil {
		t.Fatal(err)
	}
	wantText(annHears, "disk full", 0)
	if res := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": ann.SeedFile(t)}, nil, "room", "ack", "oncall"); res.Code != 0 {
		t.Errorf("%+v", res)
	}
	wantText(annHears, "ann has it: disk full", 0)
	r.checkAccessRequestPagesOwners(t, annHears, topic("alice"), server, ann, wantText)
}

// An access request pages the room's owners within ten seconds, and no other users. From the phone an owner
// can acknowledge the request, but not approve it.
func (r *roomsWorld) checkAccessRequestPagesOwners(t *testing.T, annHears, aliceHears string, server external.NtfyServer, ann *team.Person, wantText func(who, text string, rings int) external.Notification) {
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "vault", "owner": "ann"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/vault/members/caller", jsonObject{"role": "reader"})
	rings := func(who string) (n int) {
		all, err := server.Notifications(who)
		if err != nil {
			t.Fatal(err)
		}
		for _, one := range all {
			if one.IsUrgent() {
				n++
			}
		}
		return n
	}
	as := func(p *team.Person, args ...string) {
		t.Helper()
		if res := r.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": p.SeedFile(t)}, nil, args...); res.Code != 0 {
			t.Fatalf("%q: %+v", args, res)
		}
	}
	const wish = "bob asks to be writer of room vault for 2h: restore db1"
	anns, alices, begun := rings(annHears), rings(aliceHears), time.Now()
	as(r.Bob, "room", "request", "vault", "--for", "2h", "--why", "restore db1")
	asked := wantText(annHears, wish, anns+1)
	t.Logf("an owner's phone rings after %s", time.Since(begun).Round(time.Millisecond))
	if took := time.Since(begun); took > 10*time.Second {
		t.Errorf("an owner's phone rings after %s", took)
	}
	server.PressButton(t, asked, "")
	wantText(annHears, "ann has it: "+wish, 0)
	if n := rings(aliceHears); n != alices {
		t.Errorf("somebody who cannot answer was called %d times", n-alices)
	}
	r.As(r.Bob).Want(t, http.StatusNotFound, "GET", "/v1/rooms/vault", nil)
	as(ann, "room", "admit", "vault", "bob")
	r.As(r.Bob).Want(t, http.StatusOK, "GET", "/v1/rooms/vault", nil)
	wantText(annHears, "It is over: "+wish, 0)
}
