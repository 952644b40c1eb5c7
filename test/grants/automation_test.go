package grants

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Provisioning commands can be repeated, or run on several hosts at once.
func TestProvisioningScripts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})}
	w.WriteAdminSeed(w.Admin)

	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"parallel tokens", checkParallelTokenCreate},
		{"parallel audit writers", checkParallelAuditWriters},
		{"existing user", checkUserAddIfNotExists},
		{"existing room", checkRoomCreateIfNotExists},
		{"node down", checkTokenCreateWithNodeDown},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

// checkParallelTokenCreate requests tokens for one new user at the same time. Every token must work.
func checkParallelTokenCreate(w team.GrantWorld) {
	for round, flags := range []string{"", "--read-only", "--direct --preset publish:orders.new"} {
		line := fmt.Sprintf("token create app%d --account shop %s", round, flags)
		results := make([]cluster.Result, 8)
		var wg sync.WaitGroup
		for i := range results {
			wg.Go(func() { results[i] = runLine(w, line) })
		}
		wg.Wait()

		for _, r := range results {
			nc, err := w.Dial(1, nats.Token(strings.TrimSpace(team.MustSucceed(w.T, r))))
			team.NoError(w.T, err)
			nc.Close()
		}
	}
	wantGrant(w, "app1", readOnlyOf("app1"), false /* isTemporary */)

	// Other permissions are still rejected, and a revoked grant stays revoked.
	w.Want(1, "token create app1 --account shop --full")
	w.Want(0, "account revoke shop app1 --yes")
	w.Want(1, "token create app1 --account shop --read-only")
}

// checkParallelAuditWriters writes to one audit chain from many writers at once, as parallel --direct commands do. There
// are too many for all of them to finish in time if those that lose a race back off.
func checkParallelAuditWriters(w team.GrantWorld) {
	ctx, cancel := context.WithTimeout(w.T.Context(), cluster.Patience)
	defer cancel()

	var running, recording sync.WaitGroup
	for i := range 32 {
		writer := audit.NewWriter(audit.Config{Conn: w.StoreConn, Instance: "unibusctl-direct"})
		running.Go(func() { writer.Run(ctx) })
		recording.Go(func() {
			entry := bus.AuditEntry{Kind: bus.AuditAttempt, Action: "user.add", Actor: "direct", Detail: fmt.Sprint("writer ", i)}
			if err := writer.Record(ctx, entry); err != nil {
				w.T.Errorf("writer %d: %v", i, err)
			}
		})
	}
	recording.Wait()
	cancel()
	running.Wait()

	w.Want(0, "audit verify")
}

// wantAlready runs a command that must succeed without a warning. It fails the test unless the JSON result says that there
// was nothing to do exactly if already is set.
func wantAlready(w team.GrantWorld, line string, already bool) {
	w.T.Helper()
	r := runLine(w, line+" --json")
	var change bus.Change
	team.NoError(w.T, json.Unmarshal([]byte(team.MustSucceed(w.T, r)), &change))
	if change.Already != already || strings.Contains(r.Stderr, "WARNING") {
		w.T.Errorf("%s: got %+v", line, r)
	}
}

func checkUserAddIfNotExists(w team.GrantWorld) {
	key := team.NewPerson(w.T, "ann").Key().NKey()
	add := "user add ann " + key
	wantAlready(w, add+" --machine --if-not-exists", false /* already */)
	wantAlready(w, add+" --machine --if-not-exists", true /* already */)
	w.Want(1, add+" --machine --role admin --if-not-exists --direct", "has the role member instead of admin")
	w.Want(1, add+" --if-not-exists", "is a machine user")
	w.Want(0, "user show ann --json", `"role": "member"`)

	w.Want(1, add)
	w.Want(1, "user add ann "+team.NewPerson(w.T, "other").Key().NKey()+" --if-not-exists")
	w.Want(1, "user add bea "+key+" --if-not-exists")
	w.Want(0, "user suspend ann --yes")
	w.Want(1, add+" --machine --if-not-exists", "is suspended")
	w.Want(0, "user revoke ann --yes")
	w.Want(1, add+" --machine --if-not-exists", "is revoked")
}

func checkRoomCreateIfNotExists(w team.GrantWorld) {
	const create = "room create log --durable --retention 30d"
	wantAlready(w, create+" --if-not-exists", false /* already */)
	wantAlready(w, create+" --if-not-exists", true /* already */)
	wantAlready(w, "room create log --durable --if-not-exists --direct", true /* already */)
	w.Want(1, "room create log --if-not-exists", "it is a durable room instead of a plain room")
	w.Want(1, "room create log --durable --retention 7d --if-not-exists", "its --max-age is 30d instead of 7d")

	w.AddUser("squatter")
	w.Want(0, "room create taken --owner squatter")
	w.Want(1, "room create taken --if-not-exists", "isn't one of its owners")
	wantAlready(w, "room create taken --owner squatter --if-not-exists", true /* already */)

	w.Want(1, create)
	w.Want(1, create+" --encrypted --if-not-exists")
	if r := runAs(w, w.AddUser("outsider"), create+" --if-not-exists"); r.Code != 1 {
		w.T.Errorf("somebody else's room: %+v", r)
	}
	w.Want(0, "room archive log --yes")
	w.Want(1, create+" --if-not-exists")
}

// checkTokenCreateWithNodeDown adds a machine user while a server can't confirm that it has closed the connections of
// the user's disabled key. That key has never been used, so there is nothing to warn about.
func checkTokenCreateWithNodeDown(w team.GrantWorld) {
	killAndWaitForFailover(w, 3)

	if r := runLine(w, "token create late --account shop"); r.Code != 0 || strings.Contains(r.Stderr, "WARNING") {
		w.T.Errorf("got %+v", r)
	}
}

// killAndWaitForFailover kills a node, and waits until the others accept changes again.
func killAndWaitForFailover(w team.GrantWorld, node int) {
	w.T.Helper()
	w.Kill(node)
	cluster.WaitReady(w.T, time.Minute, "the other nodes to accept a change", func() error {
		if r := runLine(w, "room create probe --if-not-exists"); r.Code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}
