package grants

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/access"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// Hosts enrol themselves with a reusable invite, and an admin stays in control of them.
func TestReusableInvites(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newFleetWorld(t, cluster.Options{Lease: 4 * time.Second, Long: true})
	absent := w.startAbsence(t) // it needs time, in which the others run
	t.Run("cloud-init", w.checkCloudInit)
	t.Run("access file", w.checkAccessFile)
	t.Run("creator leaves", w.checkCreatorLeaves)
	t.Run("withdrawal races with joins", func(t *testing.T) { w.checkWithdrawalRace(t, "race-", 40) })
	t.Run("interrupted withdrawal", w.checkInterruptedWithdrawal)
	t.Run("absent hosts", absent)
	t.Run("a node dies", func(t *testing.T) { w.checkBurst(t, "web-", 30, 24, true) })
}

// Of 500 hosts that join at once from one address with an invite for 400, exactly 400 get in, also while a node dies.
// Withdrawing the invite with its users closes their 400 connections.
func TestEnrollMany(t *testing.T) {
	tier.Long(t, tier.Alone)
	w := newFleetWorld(t, cluster.Options{Long: true, Quiet: true})
	t.Run("all nodes serve", func(t *testing.T) { w.checkBurst(t, "web-", 500, 400, false) })
	t.Run("a node dies", func(t *testing.T) { w.checkBurst(t, "db-", 500, 400, true) })
	t.Run("withdrawal races with joins", func(t *testing.T) { w.checkWithdrawalRace(t, "race-", 500) })
	t.Run("a frozen service", w.checkFrozenService)
	t.Run("join retries", w.checkJoinRetries)
}

// A withdrawal waits for the lease of a frozen service once. One request has no time for two leases.
func (w fleetWorld) checkFrozenService(t *testing.T) {
	invite, _ := w.createInvite(t, "cold-", 40)
	_, wait := w.startJoins(t, invite, "cold-", 40)
	hosts, _ := wait()
	in := w.In(t)
	conn := in.ConnectRaw(3, hosts[0])
	in.Pause(3, cluster.Authcallout)
	defer in.Resume(3, cluster.Authcallout)
	c, err := w.SDK(t, w.Admin).RevokeInviteUsers(t.Context(), invite.ID)
	if t.Logf("%+v", c); err != nil || !c.Verified || c.Already || len(c.Expired) != 1 || w.activeHosts(t, invite.ID) != 0 {
		t.Errorf("withdraw: %+v, %v", c, err)
	}
	team.WantClosed(t, conn)
}

// The printed command waits for a cluster whose API is down when the host starts.
func (w fleetWorld) checkJoinRetries(t *testing.T) {
	in := w.In(t)
	in.WaitHealthy(time.Minute)
	_, command := w.createInvite(t, "early-", 1)
	for _, n := range w.Nodes() {
		in.Kill(n, cluster.Membership)
	}
	var stdout, stderr cluster.Buffer
	join := in.CLICommand(map[string]string{"XDG_CONFIG_HOME": t.TempDir()}, command...)
	join.Stdout, join.Stderr = &stdout, &stderr
	if err := join.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, time.Minute, "join has failed once", func() error {
		if !strings.Contains(stderr.String(), "trying again") {
			return errors.New(stderr.String())
		}
		return nil
	})
	for _, n := range w.Nodes() {
		in.StartNode(n, cluster.Membership)
	}
	if err := join.Wait(); err != nil || strings.Count(stdout.String(), "registered") != 1 {
		t.Errorf("join: %v\n%s%s", err, stdout.String(), stderr.String())
	}
}

// A restored cluster keeps its hosts, but no reusable invite admits new ones.
func TestRestoreEndsReusableInvites(t *testing.T) {
	tier.Long(t)
	newFleetWorld(t, cluster.Options{}).checkBackup(t)
}

type fleetWorld struct{ *team.World }

func newFleetWorld(t *testing.T, o cluster.Options) fleetWorld {
	w := fleetWorld{team.Start(t, o)}
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("fleet", w.Admin, bus.RoomOptions{})
	w.AddRoom("secrets", w.Admin, bus.RoomOptions{})
	return w
}

// want runs unibusctl as the admin, and checks its exit code and output.
func (w fleetWorld) want(t *testing.T, code int, words string, args ...string) cluster.Result {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.In(t).CLI(args...) })
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Errorf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// createInvite creates a reusable invite into the room fleet, and returns it with the words of its join command.
func (w fleetWorld) createInvite(t *testing.T, prefix string, uses int, more ...string) (bus.InviteCreated, []string) {
	t.Helper()
	args := []string{"invite", "create", "--json", "--uses", fmt.Sprint(uses), "--handles", prefix + "*", "--room", "fleet"}
	var made struct {
		Invite bus.InviteCreated
		Join   string
	}
	if err := json.Unmarshal([]byte(w.want(t, 0, "", append(args, more...)...).Stdout), &made); err != nil {
		t.Fatal(err)
	}
	return made.Invite, strings.Fields(made.Join)[1:]
}

func (w fleetWorld) enrol(t *testing.T, invite bus.InviteCreated, handle string) *team.Person {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	p := team.NewPerson(t, handle)
	if c, err := w.SDK(t, p).EnrollHost(ctx, invite.Token, bus.Handle(handle)); err != nil || !c.Verified {
		t.Fatalf("%s joins: %+v, %v", handle, c, err)
	}
	return p
}

// startJoins lets n hosts join at once, a third of them through each node. It closes reached when so many have got in that the
// burst is well under way. wait returns the hosts and their errors.
func (w fleetWorld) startJoins(t *testing.T, invite bus.InviteCreated, prefix string, n int) (
	reached <-chan struct{}, wait func() ([]*team.Person, []error),
) {
	hosts, errs, underWay := make([]*team.Person, n), make([]error, n), make(chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	urls, start := strings.Split(w.URLs(w.APIURL), ","), make(chan struct{})
	var running sync.WaitGroup
	var ended atomic.Int64
	for i := range hosts {
		hosts[i] = team.NewPerson(t, fmt.Sprint(prefix, i))
		api, err := sdk.New(sdk.Config{URLs: slices.Concat(urls[i%3:], urls[:i%3]), TLS: w.TLSConfig, Identity: hosts[i]})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(api.Close)
		running.Go(func() {
			<-start
			_, errs[i] = api.EnrollHost(ctx, invite.Token, bus.Handle(hosts[i].Name))
			if ended.Add(1) == int64(n/10) {
				close(underWay)
			}
		})
	}
	close(start)
	return underWay, func() ([]*team.Person, []error) { running.Wait(); cancel(); return hosts, errs }
}

// activeHosts returns the number of keys that an invite has enrolled and that are not revoked.
func (w fleetWorld) activeHosts(t *testing.T, id string) (n int) {
	for _, u := range w.In(t).CurrentView().State().Users() {
		if u.Enrollment != nil && u.Enrollment.Invite == id && u.Status != bus.Revoked {
			n++
		}
	}
	return n
}

func (w fleetWorld) checkBurst(t *testing.T, prefix string, hosts, uses int, killNode bool) {
	in := w.In(t)
	invite, _ := w.createInvite(t, prefix, uses, "--subscribe", "cmd.{handle}.>", "--publish", "status.{handle}.>")
	leader, err := team.UsersLeader(t.Context(), w.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	underWay, wait := w.startJoins(t, invite, prefix, hosts)
	if <-underWay; killNode {
		in.Kill(leader)
		t.Logf("killed n%d, the leader of the users, at %d uses", leader, access.InviteUses(w.View.State(), invite.ID))
	}
	people, errs := wait()
	t.Logf("%d hosts had their answer after %s", hosts, time.Since(began).Round(time.Millisecond))
	if killNode {
		in.StartNode(leader)
		in.WaitHealthy(time.Minute)
	}
	state := in.CurrentView().State()
	var admitted []*team.Person
	for i, p := range people {
		_, _, isUser := state.User(p.Key())
		m, _, _ := state.Membership("fleet", p.Key())
		switch {
		case errs[i] == nil && isUser && m.Status == bus.Present && m.Topics != nil:
			admitted = append(admitted, p)
		case bus.CodeOf(errs[i]) != bus.Conflict || !strings.Contains(errs[i].Error(), "used up") || isUser:
			t.Errorf("%s: %v; a user: %t, in the room: %s", p.Name, errs[i], isUser, m.Status)
		}
	}
	if len(admitted) != uses || w.activeHosts(t, invite.ID) != uses {
		t.Fatalf("%d hosts were told that they are in, and %d are; want %d", len(admitted), w.activeHosts(t, invite.ID), uses)
	}
	w.want(t, 0, fmt.Sprintf("%d of %d", uses, uses), "invite", "list")

	conns := make([]*wire.Conn, uses)
	for i, p := range admitted {
		conns[i] = in.ConnectRaw(1+i%3, p)
	}
	team.WantOpen(t, conns...)
	began = time.Now()
	var done bus.Change
	r := w.want(t, 0, "", "invite", "withdraw", invite.ID, "--revoke-users", "--yes", "--json")
	t.Logf("the withdrawal took %s: %s", time.Since(began).Round(time.Millisecond), r.Stdout)
	if err := json.Unmarshal([]byte(r.Stdout), &done); err != nil || !done.Verified || done.Servers != "3/3" || done.Closed != uses {
		t.Errorf("withdraw: %s (%v)", r.Stdout, err)
	}
	team.WantClosed(t, conns...)
	in.WantLoginResult(team.LoginDenied, admitted[0])
	if n := w.activeHosts(t, invite.ID); n != 0 {
		t.Errorf("%d hosts are not revoked", n)
	}
	w.want(t, 0, "already_withdrawn", "invite", "withdraw", invite.ID, "--revoke-users", "--yes")
	w.waitForAudit(t, "with invite "+invite.ID, "--user", admitted[uses-1].Name, "--action", "user.revoke")
}

func (w fleetWorld) waitForAudit(t *testing.T, words string, query ...string) {
	t.Helper()
	cluster.WaitFor(t, 20*time.Second, "the audit log says "+words, func() error {
		if r := w.In(t).CLI(append([]string{"audit", "list", "--json"}, query...)...); !strings.Contains(r.Stdout, words) {
			return errors.New(r.Stdout + r.Stderr)
		}
		return nil
	})
}

// Nobody is in when the withdrawal returns, and nobody gets in afterwards.
func (w fleetWorld) checkWithdrawalRace(t *testing.T, prefix string, hosts int) {
	invite, _ := w.createInvite(t, prefix, hosts)
	admin := w.SDK(t, w.Admin)
	underWay, wait := w.startJoins(t, invite, prefix, hosts)
	<-underWay
	cluster.WaitFor(t, time.Minute, "the withdrawal is confirmed", func() error {
		c, err := admin.RevokeInviteUsers(t.Context(), invite.ID)
		if err == nil && !c.Verified {
			err = fmt.Errorf("%+v", c)
		}
		return err
	})
	atOnce := w.activeHosts(t, invite.ID)
	wait()
	t.Logf("%d of %d hosts had joined", access.InviteUses(w.View.State(), invite.ID), hosts)
	if later := w.activeHosts(t, invite.ID); atOnce != 0 || later != 0 {
		t.Errorf("%d hosts were in after the withdrawal, and %d after the last join", atOnce, later)
	}
}

// The nodes finish a withdrawal whose writer has died after its first write.
func (w fleetWorld) checkInterruptedWithdrawal(t *testing.T) {
	invite, _ := w.createInvite(t, "left-", 1)
	conn := w.In(t).ConnectRaw(1, w.enrol(t, invite, "left-1"))
	record, _, _ := access.InviteByID(w.In(t).CurrentView().State(), invite.ID)
	record.Status, record.RevokingSince = bus.InviteWithdrawn, new(time.Now().Add(-time.Minute))
	value, _ := json.Marshal(record)
	if _, err := w.StoreConn.Request("$KV.UNIBUS_users."+access.InviteKey(invite.ID), value, cluster.Patience); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 30*time.Second, "the nodes revoke the host", func() error {
		if len(team.ClosedIndexes([]*wire.Conn{conn})) == 0 {
			return errors.New("it is connected")
		}
		return nil
	})
}

// A host needs nothing but the invite: no admin key and no settings. It can repeat the command at each boot.
func (w fleetWorld) checkCloudInit(t *testing.T) {
	invite, command := w.createInvite(t, "app-", 2, "--expires", "90d")
	command = slices.Delete(command, 2, 3) // the token
	dir := t.TempDir()
	file := filepath.Join(dir, "invite")
	if err := os.WriteFile(file, []byte("\uFEFF"+invite.Token+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	join := func(code int, words, profile, variable string, args ...string) {
		t.Helper()
		bare := map[string]string{"HOME": "", "XDG_CONFIG_HOME": dir, "UNIBUS_INVITE": variable}
		for k := range w.CLIEnv("") {
			bare[k] = ""
		}
		r := w.In(t).CLIEnvironment(bare, nil, slices.Concat(command, args, []string{"--profile", filepath.Join(dir, profile)})...)
		if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
			t.Errorf("join %s: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
		}
	}
	join(1, "match app-*", "one", "", "--invite-file", file, "--handle", "db-1")
	join(0, "as app-1, member", "one", "", "--invite-file", file, "--handle", "app-1")
	join(0, "export UNIBUS_PROFILE="+filepath.Join(dir, "one"), "one", invite.Token)
	join(1, "gives no handle to a second key", "two", invite.Token, "--handle", "app-1")
	join(0, "as app-", "two", invite.Token)
	join(1, "used up", "three", invite.Token)
	join(2, "UNIBUS_INVITE holds no invite", "three", "ubi_")
	w.want(t, 0, "app-1", "invite", "show", invite.ID)
	w.want(t, 0, `"machine": true`, "user", "show", "app-1", "--json")
	w.want(t, 0, "keep their access", "invite", "withdraw", invite.ID, "--yes")
	join(0, `"already": true`, "one", "", "--invite-file", file, "--handle", "app-1", "--json")
	join(1, "not accepted", "three", invite.Token)
	w.want(t, 0, "", "user", "suspend", "app-1", "--yes")
	join(1, "app-1 is suspended", "one", invite.Token)
	w.waitForAudit(t, "invite "+invite.ID+" handle app-1", "--user", "app-1", "--action", "invite.redeem")
}

// Export omits hosts, and pruning takes from them only what their invite does not give.
func (w fleetWorld) checkAccessFile(t *testing.T) {
	invite, _ := w.createInvite(t, "ci-", 3, "--subscribe", "cmd.{handle}.>")
	host := w.enrol(t, invite, "ci-1")
	exported := w.want(t, 0, "fleet", "access", "export").Stdout
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file, []byte(exported), 0o600); err != nil || strings.Contains(exported, "ci-1") {
		t.Fatalf("the export (%v):\n%s", err, exported)
	}
	w.In(t).Join("secrets", host, bus.Reader)
	w.want(t, 0, "ci-1", "access", "export")
	w.want(t, 0, "remove ci-1 from room secrets", "apply", file, "--prune", "--yes")
	if me, err := w.SDK(t, host).Me(t.Context()); err != nil || len(me.Rooms) != 1 || me.Rooms[0].Room != "fleet" {
		t.Errorf("after pruning: %+v, %v", me, err)
	}
	w.enrol(t, invite, "ci-2")
}

// Only the invite that was taken over survives its creator. The hosts of both stay.
func (w fleetWorld) checkCreatorLeaves(t *testing.T) {
	ann := w.In(t).RegisterViaAPI(t, "ann", bus.Admin)
	kept, _ := w.createInvite(t, "kept-", 5, "--identity", ann.SeedFile(t))
	lost, _ := w.createInvite(t, "lost-", 5, "--identity", ann.SeedFile(t))
	host := w.enrol(t, lost, "lost-1")
	w.want(t, 1, "only an admin", "invite", "take-over", kept.ID, "--identity", host.SeedFile(t))
	w.want(t, 1, "only an admin", "invite", "withdraw", kept.ID, "--revoke-users", "--yes", "--identity", host.SeedFile(t))
	w.want(t, 0, "took over", "invite", "take-over", kept.ID)
	r := w.want(t, 4, lost.ID, "user", "revoke", "ann", "--yes")
	if strings.Contains(r.Stdout+r.Stderr, "their invite "+kept.ID) || !strings.Contains(r.Stderr, "may know the token of invite "+kept.ID) {
		t.Errorf("the revoke must say that ann knows the invite that was taken over, and not that it ends: %s%s", r.Stdout, r.Stderr)
	}
	w.enrol(t, kept, "kept-1")
	if _, err := w.SDK(t, team.NewPerson(t, "late")).Enroll(t.Context(), lost.Token, ""); bus.CodeOf(err) != bus.Unauthenticated {
		t.Errorf("the invite of a revoked admin: %v", err)
	}
	w.want(t, 1, "ann, who made it, is revoked", "invite", "take-over", lost.ID)
	w.want(t, 0, "who took it over from ann", "invite", "show", kept.ID)
	w.In(t).WantLoginResult(team.LoginAccepted, host)
	w.want(t, 0, "with 1 user", "--direct", "invite", "withdraw", lost.ID, "--revoke-users", "--yes")
}

// startAbsence enrols hosts of which only one connects. check verifies that a rebuilt host gets the handle of an absent one, that
// an absent one expires, and that neither happens to the connected one.
func (w fleetWorld) startAbsence(t *testing.T) (check func(*testing.T)) {
	reclaiming, _ := w.createInvite(t, "old-", 2, "--reclaim-after", "10s")
	expiring, _ := w.createInvite(t, "spot-", 2, "--expire-absent", "10s")
	conns := []*wire.Conn{w.ConnectRaw(2, w.enrol(t, reclaiming, "old-1")), w.ConnectRaw(3, w.enrol(t, expiring, "spot-1"))}
	for _, c := range conns {
		c.KeepAlive() // on a busy machine, the other subtests take longer than the server waits for a pong
	}
	dead, gone := w.enrol(t, reclaiming, "old-2"), w.enrol(t, expiring, "spot-2")
	return func(t *testing.T) {
		in := w.In(t)
		rebuilt := w.enrol(t, reclaiming, "old-2")
		in.WantLoginResult(team.LoginAccepted, rebuilt)
		in.WantLoginResult(team.LoginDenied, dead)
		w.waitForAudit(t, dead.Key().NKey(), "--action", "invite.reclaim", "--result", "ok")
		_, err := w.SDK(t, team.NewPerson(t, "thief")).Enroll(t.Context(), reclaiming.Token, "old-1")
		if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "has not been absent for 10s") {
			t.Errorf("the handle of a connected host: %v", err)
		}
		w.waitForAudit(t, gone.Key().NKey(), "--action", "user.expire", "--result", "ok")
		in.WantLoginResult(team.LoginDenied, gone)
		team.WantOpen(t, conns...)
		w.want(t, 0, "", "user", "set", "spot-2", "--expires", "never")
		in.ConnectRaw(1, gone)
	}
}

// After a restore into a new cluster, the hosts work and can repeat their join. The invite admits nobody, since it may have been
// withdrawn after the backup, until it is renewed. It still revokes its users.
func (w fleetWorld) checkBackup(t *testing.T) {
	invite, _ := w.createInvite(t, "saved-", 2)
	host := w.enrol(t, invite, "saved-1")
	key, file := filepath.Join(t.TempDir(), "backup.key"), filepath.Join(t.TempDir(), "fleet.backup")
	w.want(t, 0, "", "backup", "key", "--out", key)
	w.want(t, 0, "", "--direct", "backup", "create", "--out", file, "--recipients-file", key+".pub")
	w.enrol(t, invite, "saved-2")

	empty := cluster.Start(t, cluster.Options{Authcallout: true, Membership: true})
	restored := fleetWorld{team.Open(t, empty)}
	restored.WriteAdminSeed(w.Admin)
	restored.want(t, 0, "", "--direct", "restore", file, "--age-identity", key, "--signer", team.PublicKey(t, w.Seed("ops")),
		"--revoked", "none", "--yes")
	restored.WaitForLogin(host, 1, 2, 3)
	if c, err := restored.SDK(t, host).Enroll(t.Context(), invite.Token, ""); err != nil || !c.Already {
		t.Errorf("the host joins again: %+v, %v", c, err)
	}
	if _, err := restored.SDK(t, team.NewPerson(t, "new")).Enroll(t.Context(), invite.Token, ""); bus.CodeOf(err) != bus.Unauthenticated {
		t.Errorf("a new host joins: %v", err)
	}
	restored.want(t, 0, "restored from a backup", "invite", "show", invite.ID)
	exported := writeAccessFile(t, w.want(t, 0, "handles: saved-*", "access", "export").Stdout)
	restored.want(t, 0, "for a new token: unibusctl invite renew "+invite.ID, "apply", exported, "--check")
	restored.AddUser("witness") // waits until the new cluster can confirm changes
	restored.enrol(t, restored.renew(t, invite.ID), "saved-3")
	restored.want(t, 0, "with 2 users", "invite", "withdraw", invite.ID, "--revoke-users", "--yes")
	restored.WantLoginResult(team.LoginDenied, host)
}
