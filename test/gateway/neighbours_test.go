package gateway

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// What one member does, or has done, does not disturb the room, the workers or the consumers of the other members.
func TestNeighbours(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := startWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_CONSUMER_LIMITS": "2:3:9:2000"}}})
	w.run(t, "odd time zone", testOddTimeZone)
	w.run(t, "repeated leave", testRepeatedLeave)
	w.run(t, "queues of a left room", testQuotaAfterLeaving)
	w.run(t, "forwarder after a rotation", testForwarderAfterRotation)
}

func (w *world) remove(t *testing.T, room bus.RoomID, p *team.Person) {
	t.Helper()
	if change := must(w.SDK(t, w.Admin).RemoveMember(t.Context(), room, p.Name))(t); !change.Verified {
		t.Errorf("the removal of %s is not confirmed: %+v", p.Name, change)
	}
}

func testOddTimeZone(t *testing.T, w *world) {
	w.addRoom(t, "zones")
	odd, other := w.addMember("odd", "zones", bus.Writer), w.addMember("leaves", "zones", bus.Reader)
	w.limit(t, "zones", odd, &bus.TopicPermissions{Subscribe: []string{"cmd.>"}})
	for _, node := range w.Nodes() {
		w.connect(t, node, odd).wantRefusal(t, http.StatusBadRequest, "out of range", "CONSUMER.CREATE.ROOM_zones.a",
			`{"config":{"filter_subject":"store.zones.*.cmd.>","deliver_policy":"by_start_time","opt_start_time":"2026-01-01T00:00:00+24:00"}}`)
	}
	w.remove(t, "zones", other)
}

// Removing a member ends the waiting pulls of a queue. If that former member then leaves again and
// again, no further pull ends.
func testRepeatedLeave(t *testing.T, w *world) {
	w.addJobRoom(t, "left")
	former, admin := w.addMember("former", "left", bus.Writer), w.connect(t, 1, w.Admin)
	queue := admin.create(t, "left", queueConfig("left"))
	waitingPull := func() (leaderSince time.Time) {
		t.Helper()
		must(queue.Fetch(1, jetstream.FetchMaxWait(time.Minute)))(t)
		cluster.WaitReady(t, patience, "the pull to wait", func() error {
			info := w.serverInfo(t, "left", "left~shared-jobs")
			if info.NumWaiting == 0 || info.Cluster.LeaderSince == nil {
				return fmt.Errorf("the queue is %+v", info)
			}
			leaderSince = *info.Cluster.LeaderSince
			return nil
		})
		return leaderSince
	}
	before := waitingPull()
	w.remove(t, "left", former)
	after := waitingPull()
	if after.Equal(before) {
		t.Error("the removal has not ended the pulls")
	}
	for range 5 {
		if change := must(w.SDK(t, former).RemoveMember(t.Context(), "left", former.Name))(t); !change.Verified {
			t.Errorf("leaving again: %+v", change)
		}
	}
	if info := w.serverInfo(t, "left", "left~shared-jobs"); info.NumWaiting == 0 || !info.Cluster.LeaderSince.Equal(after) {
		t.Error("a former member has ended the pulls of the workers")
	}
}

func testQuotaAfterLeaving(t *testing.T, w *world) {
	p := w.AddUser("hoarder")
	api := w.SDK(t, p)
	for n, id := range []bus.RoomID{"first", "second"} {
		must(api.CreateRoom(t.Context(), bus.NewRoom{Room: id, Durable: true, Retention: bus.Retention{Jobs: true}}))(t)
		room := w.OpenRoom(t, p, id)
		must(room.CreateQueue(t.Context(), sdk.QueueConfig{Name: "a"}))(t)
		_, err := room.CreateQueue(t.Context(), sdk.QueueConfig{Name: "b"})
		if isRefused := strings.Contains(fmt.Sprint(err), "have left without an owner"); isRefused != (n == 1) {
			t.Fatalf("the second queue of room %s: %v", id, err)
		}
		if n == 0 {
			must(api.RemoveMember(t.Context(), id, p.Name))(t)
		}
	}
}

// The new key resumes at the old key's cursor, and nothing of the old key is left.
func testForwarderAfterRotation(t *testing.T, w *world) {
	w.addRoom(t, "mailed")
	old, rotated := w.addMember("mailer", "mailed", bus.Reader), team.NewPerson(t, "mailer")
	_, _, err := w.SDK(t, old).UpdateForwarder(t.Context(), "mailed", "mail", bus.Forward{Next: 5, Since: time.Now()}, 0)
	must(0, err)(t)
	w.MustAdminRequest(t, "POST", "/v1/users/mailer/rotate", map[string]any{"sign_pub": rotated.Key().NKey()})
	api := w.SDK(t, rotated)
	for _, want := range []uint64{5, 6} {
		f, _, err := api.Forwarder(t.Context(), "mailed", "mail")
		if err != nil || f.Next != want || f.Revision == 0 || f.User != rotated.Key() {
			t.Fatalf("the new key finds %+v: %v", f, err)
		}
		f.Next++
		f.Ended = want == 6
		_, _, err = api.UpdateForwarder(t.Context(), "mailed", "mail", f.Forward, f.Revision)
		must(0, err)(t)
		if _, _, err = api.UpdateForwarder(t.Context(), "mailed", "mail", f.Forward, f.Revision); bus.CodeOf(err) != bus.Conflict {
			t.Errorf("a second worker with the same revision: %v", err)
		}
	}
	if left := must(api.Forwarders(t.Context(), "mailed"))(t); len(left) > 0 {
		t.Errorf("after the removal there are %+v", left)
	}
}
