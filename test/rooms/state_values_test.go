package rooms

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// The values of a state room can be deleted by topic, and follow their sender to a new key.
func TestStateValues(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	t.Run("delete by topic", func(t *testing.T) { (&world{w.In(t)}).valueIsDeletedByTopic(t) })
	t.Run("new keys", func(t *testing.T) { (&world{w.In(t)}).newKeyReplacesValues(t) })
}

func (w *world) setValue(t *testing.T, p *team.Person, room, topic, value string) {
	t.Helper()
	w.mustRun(t, "pub", room, value, "--topic", topic, "--identity", p.SeedFile(t))
}

// waitForValues waits until a room has exactly these values, as TOPIC=VALUE in their order.
func (w *world) waitForValues(t *testing.T, room bus.RoomID, want string) {
	t.Helper()
	api := w.SDK(t, w.Admin)
	cluster.WaitFor(t, 30*time.Second, "the values "+want, func() error {
		messages, _, err := api.Messages(t.Context(), room, sdk.MessageQuery{})
		var values []string
		for _, m := range messages {
			values = append(values, m.Topic+"="+string(m.Data))
		}
		if got := strings.Join(values, " "); err == nil && got != want {
			return fmt.Errorf("the room has %s", got)
		}
		return err
	})
}

func (w *world) valueIsDeletedByTopic(t *testing.T) {
	w.mustRun(t, "room", "create", "config", "--state", "--max-bytes", "1MiB")
	maria := w.addMember("config", "maria", bus.Writer)
	want := func(code int, words string, p *team.Person, args ...string) {
		t.Helper()
		r := w.CLI(append(args, "--yes", "--identity", p.SeedFile(t))...)
		if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
			t.Errorf("%v: exit %d, want %d and %q: %s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
		}
	}
	w.setValue(t, w.Admin, "config", "feature.x", "on")
	w.setValue(t, maria, "config", "feature.x", "off")
	w.setValue(t, maria, "config", "feature.x.note", "kept")
	w.setValue(t, maria, "config", "own", "1")

	want(1, "keeps its value", maria, "room", "delete-value", "config", "feature.x")
	want(0, "off", maria, "room", "last", "config", "feature.x")
	want(0, "(1 message)", maria, "room", "delete-value", "config", "own")
	want(0, "(2 messages)", w.Admin, "room", "delete-value", "config", "feature.x")
	want(1, "has no message", maria, "room", "last", "config", "feature.x")
	want(0, "has no value", w.Admin, "room", "delete-value", "config", "feature.x")
	w.waitForValues(t, "config", "feature.x.note=kept")
	want(0, "", maria, "pub", "config", "again", "--topic", "feature.x", "--if-last", "0")

	w.mustRun(t, "room", "create", "diary", "--durable", "--max-bytes", "1MiB")
	w.setValue(t, w.Admin, "diary", "day", "1")
	want(1, "not a state room", w.Admin, "room", "delete-value", "diary", "day")
	w.waitForValues(t, "diary", "day=1")
}

// A new value replaces the values that the sender's former keys have on the same topic, and nothing else.
func (w *world) newKeyReplacesValues(t *testing.T) {
	w.mustRun(t, "room", "create", "status", "--state", "--max-bytes", "1MiB")
	admin := w.SDK(t, w.Admin)
	invite, err := admin.CreateInvite(timeoutContext(t), bus.NewInvite{
		Role: bus.Member, Rooms: []bus.InvitedRoom{{Room: "status", Role: bus.Writer}},
		Reusable: &bus.InviteReuse{MaxUses: 2, Handles: "web-*", ReclaimAfter: 10},
	})
	noError(t, err)
	enrol := func(handle bus.Handle) *team.Person {
		p := team.NewPerson(t, string(handle))
		_, err := w.SDK(t, p).EnrollHost(timeoutContext(t), invite.Token, handle)
		noError(t, err)
		return p
	}
	first := enrol("web-1")
	w.setValue(t, first, "status", "disk", "99")
	w.setValue(t, first, "status", "load", "7")
	w.setValue(t, first, "status", "quiet", "1")
	w.setValue(t, enrol("web-2"), "status", "disk", "50")

	rebuilt := enrol("web-1")
	w.setValue(t, rebuilt, "status", "disk", "3")
	w.waitForValues(t, "status", "load=7 quiet=1 disk=50 disk=3")

	rotated := team.NewPerson(t, "web-1")
	_, err = admin.RotateUser(timeoutContext(t), "web-1", rotated.Key())
	noError(t, err)
	w.setValue(t, rotated, "status", "disk", "4")
	w.setValue(t, rotated, "status", "load", "0")
	w.waitForValues(t, "status", "quiet=1 disk=50 disk=4 load=0")
	w.mustRun(t, "cluster", "check", "--deep")
}
