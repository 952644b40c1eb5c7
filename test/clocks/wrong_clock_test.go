package clocks

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

const (
	wrongFor          = 8 * time.Second
	loginInterval     = 200 * time.Millisecond
	messagesPerStream = 20
)

// clockFault is one way in which the clock of n3 goes wrong.
type clockFault struct {
	offset      time.Duration
	isAtStart   bool // otherwise it steps while the node runs
	isLeader    bool
	isUnguarded bool
}

func (f clockFault) String() string {
	return fmt.Sprintf("%s,%s,%s", map[bool]string{true: "start", false: "step"}[f.isAtStart], f.offset,
		map[bool]string{true: "leader", false: "follower"}[f.isLeader])
}

func shuffledFaults(t *testing.T) (all []clockFault) {
	for _, offset := range []time.Duration{5 * time.Second, -5 * time.Second, time.Hour, -time.Hour, 400 * day, -400 * day} {
		for n := range 4 {
			all = append(all, clockFault{offset: offset, isAtStart: n&1 != 0, isLeader: n&2 != 0})
		}
	}
	rand.New(rand.NewPCG(tier.Seed(t), 0)).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// One wrong clock loses no message, accepts no expired login, and leaves access intact.
func TestEveryWrongClock(t *testing.T) {
	tier.Long(t, tier.Rotation)
	runFaults(t, shuffledFaults(t)...)
}

// TestSomeWrongClocks runs the most harmful case of TestEveryWrongClock, and a random one.
func TestSomeWrongClocks(t *testing.T) {
	tier.Long(t)
	runFaults(t, clockFault{offset: time.Hour, isLeader: true}, shuffledFaults(t)[0])
}

// Without the guard, messages may be lost and expired logins accepted, but access is intact once the clock is right.
func TestAccessSurvivesWithoutTheGuard(t *testing.T) {
	tier.Long(t)
	runFaults(t,
		clockFault{offset: 100 * day, isLeader: true, isUnguarded: true}, // certificates stay valid
		clockFault{offset: -4 * time.Minute, isLeader: true, isUnguarded: true},
	)
}

// runFaults uses one cluster, so each fault also meets whatever the earlier ones have left behind. UNIBUS_CLOCK_ONLY selects
// the faults whose names contain it, such as "1h0m0s,leader".
func runFaults(t *testing.T, faults ...clockFault) {
	faults = slices.DeleteFunc(faults, func(f clockFault) bool { return !strings.Contains(f.String(), os.Getenv("UNIBUS_CLOCK_ONLY")) })
	if len(faults) == 0 {
		t.Fatal("UNIBUS_CLOCK_ONLY matches none of this test's faults")
	}
	w := startWorld(t, skewedPrograms(t))
	w.addUserAndRooms()
	w.addStream(jetstream.StreamConfig{Name: "KEYS", Replicas: 3, AllowMsgTTL: true, SubjectDeleteMarkerTTL: time.Second})
	single := "SINGLE"
	for w.addStream(jetstream.StreamConfig{Name: single, MaxAge: 30 * time.Minute}) != "n3" {
		single += "X"
	}
	for _, f := range faults {
		t.Log(f)
		w.runFault(f, w.storeExpiringMessages(single))
	}
}

func (w *world) runFault(f clockFault, subjects []string) {
	w.run("account grant shop temp --full --expires 30m")
	w.run("room add ops temp --role reader --expires 30m")
	w.wantTemporaryAccess()
	leader := map[bool]int{true: 3, false: 2}[f.isLeader]
	w.moveLeader(w.app, "KEYS", leader)
	w.moveLeader(stream.JetStream(w.Ops()), stream.Name(stream.Users), leader)
	victim := w.AddUser(w.newName("victim"))
	w.WaitForLogin(victim, w.Nodes()...)
	sessions := w.ConnectRawToAllNodes(victim)
	if f.isUnguarded {
		w.unsupervise[3]()
		w.Kill(3, cluster.StoreGuard)
	}
	// The server only looks for expired messages when one is due.
	for n := range 10 {
		w.publish(fmt.Sprint("KEYS.short.", n), jetstream.WithMsgTTL(time.Duration(n+2)*time.Second))
	}
	expired := w.AddOldMachine(w.newName("expired"), "shop", 0)

	if f.isAtStart {
		w.powerOff(3)
	}
	w.setClock(f.offset, 3)
	if f.isAtStart {
		w.boot(3)
	}
	countLogins := w.keepLoggingIn(expired)
	if isStored := w.revokeDuringFault(victim, sessions); !isStored && !f.isUnguarded {
		w.t.Error("no node has stored the revocation while one clock was wrong")
	}
	accepted := countLogins()
	w.setClock(0, 3)
	w.waitForRecovery(w.Nodes()...)

	lost := 0
	for _, subject := range subjects {
		if !w.isStored(subject) {
			lost++
		}
	}
	w.t.Logf("%s: lost %d of %d messages, accepted %d of %d expired logins", f, lost, len(subjects), accepted, wrongFor/loginInterval)
	if !f.isUnguarded && lost+accepted > 0 {
		w.t.Error("the server has acted on the wrong clock")
	}
	w.wantTemporaryAccess()
	w.wantQuickChanges()
	w.run("user revoke --yes " + victim.Name)
	w.wantNoLogin(victim)
	team.WantClosed(w.t, sessions...)
	w.run("audit verify")
}

// revokeDuringFault repeats a revocation until it is stored, and checks as much as the response claims. While a server is down,
// the response can confirm that no service accepts the user, but not that all connections are closed.
func (w *world) revokeDuringFault(victim *team.Person, sessions []*wire.Conn) (isStored bool) {
	for began, n := time.Now(), 0; time.Since(began) < 3*lease.MaxLease; n++ {
		request := team.Request{Method: http.MethodPost, Path: "/v1/users/" + victim.Name + "/revoke"}
		r, err := w.API(3-n%3, w.Admin).Send(w.t.Context(), request)
		if err != nil || r.Status > http.StatusAccepted {
			w.t.Logf("not revoked yet: %v, %v", r, err)
			cluster.Wait(w.t.Context(), time.Second)
			continue
		}
		change := r.Change(w.t)
		w.t.Logf("revoked: confirmed %t, waiting for %v, silent servers %v", change.Verified, change.Waiting, change.Unproven)
		if change.Verified {
			team.WantClosed(w.t, sessions...)
		}
		if len(change.Waiting) == 0 {
			w.wantNoLogin(victim)
		}
		return true
	}
	return false
}

func (w *world) wantNoLogin(p *team.Person) {
	for i, result := range w.TryLoginOnAllNodes(p) {
		if result == team.LoginAccepted {
			w.t.Errorf("n%d accepts a user whose revocation was confirmed", i+1)
		}
	}
}

func (w *world) addUserAndRooms() {
	w.AddUser("temp")
	for _, line := range []string{
		"room create ops", "room create old --durable", "pub old evidence", "room set old --purge-after 90d --yes", "room archive old --yes",
	} {
		w.run(line)
	}
}

func (w *world) wantTemporaryAccess() {
	w.t.Helper()
	for line, want := range map[string]string{"room members ops": "temp", "user show temp": "shop", "history old": "evidence"} {
		if said := w.run(line); !strings.Contains(said, want) {
			w.t.Errorf("%s no longer shows %s: %s", line, want, said)
		}
	}
}

// storeExpiringMessages stores messages that last 30 minutes, in a replicated stream and in one that only n3 has.
func (w *world) storeExpiringMessages(single string) (subjects []string) {
	for range messagesPerStream {
		key, job := w.newName("KEYS.long."), w.newName(single+".")
		w.publish(key, jetstream.WithMsgTTL(30*time.Minute))
		w.publish(job)
		subjects = append(subjects, key, job)
	}
	return subjects
}

// keepLoggingIn tries a token on n3 for the time wrongFor. count waits for the end, and returns how often it was accepted.
func (w *world) keepLoggingIn(token string) (count func() int) {
	var logins sync.WaitGroup
	var accepted atomic.Int32
	for after := time.Duration(0); after < wrongFor; after += loginInterval {
		logins.Go(func() {
			cluster.Wait(w.t.Context(), after)
			if nc, err := nats.Connect(w.NATSURL(3), nats.RootCAs(w.CA()), nats.Token(token), nats.IgnoreDiscoveredServers()); err == nil {
				accepted.Add(1)
				nc.Close()
			}
		})
	}
	return func() int { logins.Wait(); return int(accepted.Load()) }
}

// wantQuickChanges crashes a service that held a lease while the clock was wrong. Once that lease has ended, no change waits for it.
func (w *world) wantQuickChanges() {
	w.Kill(2, cluster.Authcallout)
	w.StartNode(2, cluster.Authcallout)
	for _, command := range []string{"room create", "--direct room create --owner admin"} {
		w.retry(command+" to be quick", func(context.Context) error {
			began := time.Now()
			r := w.CLI(strings.Fields(command + w.newName(" room"))...)
			if took := time.Since(began); r.Code != 0 || took > lease.MaxLease/2 {
				return fmt.Errorf("exit code %d after %s: %s", r.Code, took, r.Stderr)
			}
			return nil
		})
	}
}
