package access

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// wantCLI fails the test unless a command ends with this code and says these words. It repeats one
// that has found no quorum.
func (w *world) wantCLI(code int, words string, args ...string) {
	w.T.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(args...) })
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		w.T.Fatalf("unibusctl %v: exit %d, want %d and %q\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
}

// loseRevoke revokes p, and makes all three replicas lose that record, so that the one before it
// is the newest again. The servers do that for a record with a TTL, as after damage that has spread.
func (w *world) loseRevoke(p *team.Person) {
	w.T.Helper()
	u, _, _ := w.CurrentView().State().User(p.Key())
	now := time.Now().UTC().Truncate(time.Millisecond)
	u.Status, u.RevokedAt = bus.Revoked, &now
	value, err := json.Marshal(u)
	if err != nil {
		w.T.Fatal(err)
	}
	js, subject := stream.JetStream(w.Ops()), stream.Subject(stream.Users, p.Key().Hex())
	revoke, err := js.PublishMsg(w.T.Context(), &nats.Msg{Subject: subject, Data: value}, jetstream.WithMsgTTL(3*time.Second))
	if err != nil {
		w.T.Fatal(err)
	}
	w.AddRoom("later", w.Admin, bus.RoomOptions{}) // so the revoke is not the newest record
	w.WantLoginResult(team.LoginDenied, p)
	s, err := js.Stream(w.T.Context(), stream.Name(stream.Users))
	if err != nil {
		w.T.Fatal(err)
	}
	cluster.WaitFor(w.T, time.Minute, "the revoke to be gone", func() error {
		m, err := s.GetLastMsgForSubject(w.T.Context(), subject)
		if err == nil && m.Sequence >= revoke.Sequence {
			err = errors.New("it is there")
		}
		return err
	})
}

// restartBeforeChangeIsCounted restarts n1's auth service after an access change that no barrier has counted yet. The
// change raises the sum of revisions by more than a lost record lowers it. That state normally lasts up to a second, so
// the other services are frozen to extend it.
func (w *world) restartBeforeChangeIsCounted() {
	w.Kill(1, cluster.Authcallout)
	others := map[int][]cluster.Service{
		1: {cluster.Membership},
		2: {cluster.Authcallout, cluster.Membership},
		3: {cluster.Authcallout, cluster.Membership},
	}
	for node, services := range others {
		w.Pause(node, services...)
		defer w.Resume(node, services...)
	}

	key := team.NewPerson(w.T, "newcomer").Key()
	w.BulkLoad(func(put team.Put) {
		put(stream.Users, key.Hex(), record.User{
			V: record.UserVersion, Key: key, Handle: "newcomer", Role: bus.Member, Status: bus.Active,
			CreatedAt: time.Now().UTC().Truncate(time.Millisecond),
		})
	})

	// Give the service time to accept logins, but stay well within the leases of the frozen services.
	w.StartNode(1, cluster.Authcallout)
	cluster.Wait(w.T.Context(), 3*time.Second)
}

// lostRevokeStopsAllNodes: all replicas have lost a revoke, and one auth service restarts. Every node must
// fail closed and report the reason, also after all services have restarted, until an operator has taken the
// access away again and accepted the loss.
func lostRevokeStopsAllNodes(t *testing.T, w *world) {
	w.WaitHealthy(time.Minute)
	w.WriteAdminSeed(w.Admin)
	mallory := w.AddUser("mallory")
	w.loseRevoke(mallory)
	stop := w.keepLoggingIn(mallory, w.Nodes()...)
	waitForLossReport := func() {
		cluster.WaitFor(t, time.Minute, "all nodes to report the loss", func() error {
			for _, i := range w.Nodes() {
				if h, err := w.Healthz(t.Context(), i); h.Code != 503 || !strings.Contains(h.Error, "access records are lost") {
					return fmt.Errorf("n%d answers %d %q: %w", i, h.Code, h.Error, err)
				}
			}
			return nil
		})
	}
	w.restartBeforeChangeIsCounted()
	waitForLossReport()

	// The services of n3 still have the revoke in memory.
	for _, i := range []int{1, 2} {
		w.Kill(i, cluster.Authcallout, cluster.Membership)
	}
	for _, i := range []int{1, 2} {
		w.StartNode(i)
	}
	waitForLossReport()

	w.wantCLI(3, "Try: unibusctl --direct cluster accept", "cluster", "status")
	if got := stop(); got.failed < got.tried {
		t.Errorf("a revoked user is admitted: %s", got)
	}
	w.wantCLI(0, "WARNING: access records are lost", "--direct", "user", "suspend", "mallory")
	w.wantCLI(0, "accepted", "--direct", "cluster", "accept", "--yes")
	w.WaitHealthy(time.Minute)
	w.WantLoginResult(team.LoginAccepted, w.Admin)
	w.WantLoginResult(team.LoginDenied, mallory)
}

// TestDirectWithManyUsers: --direct and doctor load 20,000 users and their memberships, however
// long that takes. With too short a --timeout they do not blame the quorum.
func TestDirectWithManyUsers(t *testing.T) {
	tier.Long(t)
	w := newWorld(t, cluster.Options{Long: true, Quiet: true})
	w.AddRoom("all", w.Admin, bus.RoomOptions{})
	w.AddUsers(20_000, "p", "all")
	for _, args := range [][]string{{"--direct", "user", "show", "admin"}, {"--direct", "user", "revoke", "p-7", "--yes"}, {"doctor"}} {
		began := time.Now()
		r := w.CLI(args...)
		t.Logf("unibusctl %s: %s\n%s", strings.Join(args, " "), time.Since(began).Round(10*time.Millisecond), r.Stderr)
		if r.Code != 0 && (r.Code != 1 || !strings.Contains(r.Stdout, "DOCTOR WARNING")) {
			t.Errorf("exit %d\n%s", r.Code, r.Stdout)
		}
	}
	for timeout := 200 * time.Millisecond; ; timeout += timeout / 2 {
		r := w.CLI("--timeout", timeout.String(), "--direct", "user", "show", "admin")
		if strings.Contains(r.Stderr, "still loading") && !strings.Contains(r.Stderr, "quorum") {
			break
		}
		if r.Code == 0 {
			t.Fatalf("no --timeout below %s ended with the advice to wait longer", timeout)
		}
	}
}
