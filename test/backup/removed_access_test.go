package backup

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Access that was removed after a backup stays removed when the users stream is lost and restored. Without the nodes'
// state backups, the restore changes nothing until the operator makes a statement, and still follows the audit log.
func TestRestoreKeepsAccessRemoved(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := startRemovals(t)
	w.removeAccess()

	team.NoError(t, w.DeleteStream("KV_UNIBUS_users"))
	w.run(0, "", "--direct cluster repair users --empty --yes")

	name := filepath.Base(team.NodeStateFiles(t, w.Cluster, 1)[0])
	w.run(1, "no node has a state backup called", w.restore+" --merge --ignore-backup mistyped")
	w.run(1, "--revoked none", w.restore+" --merge --ignore-backup "+name)
	if users := w.run(0, "", "--direct user list --json").Stdout; strings.Contains(users, "stays") {
		t.Fatalf("the rejected restore has written users: %s", users)
	}
	fromLog := w.run(0, "--revoked none", w.restore+" --merge --dry-run --ignore-backup "+name).Stderr
	for _, want := range []string{
		"the key of revoked is revoked", "the key of replaced is revoked", "suspended is suspended", "demoted is suspended",
		"the membership of removed in room ops is left out",
	} {
		if !strings.Contains(fromLog, want) || strings.Contains(fromLog, "stays") {
			t.Errorf("the audit log alone doesn't lead to %q:\n%s", want, fromLog)
		}
	}

	w.run(0, name, w.restore+" --merge")
	w.wantAccessRemoved()
}

// The nodes' state backups also outlast the loss of all JetStream stores, of one whole node, and a second loss. A repair
// from an old copy of the users stream follows them too.
func TestRepeatedLossesKeepAccessRemoved(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startRemovals(t)
	saved := filepath.Join(t.TempDir(), "users.copy")
	team.EditStream(t, w.Ops(), "KV_UNIBUS_users", team.SealStream)
	w.run(0, "", "--direct cluster repair users --yes --save "+saved)
	w.WaitHealthy(time.Minute)
	w.removeAccess()

	team.NoError(t, w.DeleteStream("KV_UNIBUS_users"))
	w.run(0, "", "--direct cluster repair users --yes --from "+saved)
	w.wantAccessRemoved()

	w.run(0, "", "--direct room remove ops stays --yes")
	w.loseStores(func() { team.EraseDisk(t, w.Cluster, 3) })
	w.run(0, "the newest that the nodes had", w.restore)
	w.wantAccessRemoved()
	if members := w.run(0, "", "--direct room members ops --json").Stdout; strings.Contains(members, `"stays"`) {
		t.Errorf("a member who was removed after the repair is back: %s", members)
	}

	// One node may have been away, so its word isn't enough.
	w.loseStores(func() { team.EraseDisk(t, w.Cluster, 2); team.EraseDisk(t, w.Cluster, 3) })
	w.run(1, "--revoked none", w.restore)
	w.run(0, "", w.restore+" --revoked none")
	w.wantAccessRemoved()
}

// A state backup that one restore was told to ignore, as after a break-in, isn't used by the next one either. A node that
// can't save its state backup says so.
func TestIgnoredStateBackupStaysIgnored(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startRemovals(t)
	w.AddUser("intruder")
	file := team.NodeStateFiles(t, w.Cluster, 1)[0]

	w.loseStores(func() {})
	w.run(0, "", w.restore+" --revoked none --ignore-backup "+filepath.Base(file))
	w.run(0, "an earlier restore was told to ignore", w.restore+" --merge --revive-tokens all")
	w.loseStores(func() { team.NoError(t, os.Remove(file+".ignored")) }) // as if n1 had been down
	w.run(1, "--revoked none", w.restore)
	w.run(0, "", w.restore+" --revoked none")
	if users := w.run(0, "stays", "--direct user list --json").Stdout; strings.Contains(users, "intruder") {
		t.Errorf("a later restore has brought the intruder back: %s", users)
	}

	files := team.NodeStateFiles(t, w.Cluster, 1)
	current := files[len(files)-1]
	team.NoError(t, os.Remove(current))
	team.NoError(t, os.MkdirAll(filepath.Join(current, "obstacle"), 0o700))
	w.run(0, "", "--direct user suspend stays --yes")
	w.waitForUnsavedState(true)
	team.NoError(t, os.RemoveAll(current))
	w.waitForUnsavedState(false)
}

func (w *removalsWorld) waitForUnsavedState(want bool) {
	w.t.Helper()
	cluster.WaitFor(w.t, time.Minute, fmt.Sprint("state_backup_unsaved to be reported: ", want), func() error {
		if out := w.CLI("cluster", "check", "--json").Stdout; out == "" || strings.Contains(out, "state_backup_unsaved") != want {
			return fmt.Errorf("cluster check prints %s", out)
		}
		return nil
	})
}

// An encrypted room that was created after the backup comes back without a key, and rejects messages until the restore's
// advice is followed. A webhook in current records needs no review.
func TestRoomsCreatedAfterTheBackup(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startRemovals(t)
	w.run(0, "", "room create vault --durable --encrypted")
	w.run(0, "", "pub vault before")
	w.run(0, "", "room create builds --durable")
	w.run(0, "", "hook create builds --name deploys")
	if out := w.run(0, "", w.restore+" --merge --dry-run").Stderr; strings.Contains(out, "no key") {
		t.Errorf("the cluster has the room's key, but the restore says: %s", out)
	}

	w.loseStores(func() {})
	restored := w.run(0, "no key for the encrypted room vault", w.restore)
	if !strings.Contains(restored.Stdout, "hook deploys of room builds works again\n") {
		t.Errorf("the restore doubts the webhook: %s", restored.Stdout)
	}
	w.WaitForLogin(w.Admin, w.Nodes()...)
	if r := w.CLI("pub", "vault", "without a key"); r.Code == 0 {
		t.Errorf("the room accepts a message without its key: %s", r.Stdout)
	}

	w.run(0, "", "room verify vault --accept")
	w.run(0, "", "room rekey vault")
	w.run(0, "", "pub vault after")
	w.run(0, "after", "history vault")
}

// removalsWorld is a cluster with a backup, and with a user for each way of losing access.
type removalsWorld struct {
	*team.World
	t       *testing.T
	people  map[string]*team.Person
	newKey  *team.Person
	restore string
}

func startRemovals(t *testing.T) *removalsWorld {
	w := &removalsWorld{World: team.Start(t, cluster.Options{Lease: cluster.ShortLease}), t: t, people: map[string]*team.Person{}}
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	for _, name := range []string{"stays", "revoked", "replaced", "suspended", "removed"} {
		w.people[name] = w.AddUser(name)
		w.Join("ops", w.people[name], bus.Writer)
	}
	w.people["demoted"] = w.RegisterViaAPI(t, "demoted", bus.Admin)
	w.newKey = team.NewPerson(t, "replaced")

	key, file := filepath.Join(t.TempDir(), "key"), filepath.Join(t.TempDir(), "old.backup")
	w.run(0, "", "backup key --out "+key)
	w.run(0, "", fmt.Sprintf("--direct backup create --out %s --recipients-file %s.pub", file, key))
	w.restore = fmt.Sprintf("--direct restore %s --age-identity %s --yes", file, key)
	return w
}

func (w *removalsWorld) run(code int, words, line string) cluster.Result {
	w.t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) })
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		w.t.Fatalf("unibusctl %s: exit %d, want %d and %q:\n%s%s", line, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

func (w *removalsWorld) removeAccess() {
	w.t.Helper()
	for _, line := range []string{
		"user rotate replaced --sign-pub " + w.newKey.Key().NKey(), "user suspend suspended", "user set demoted --role member",
		"room remove ops removed", "user revoke revoked",
	} {
		w.run(0, "", "--direct "+line+" --yes")
	}
}

// loseStores restarts all nodes without their JetStream stores. It calls meanwhile while they are stopped.
func (w *removalsWorld) loseStores(meanwhile func()) {
	w.t.Helper()
	for _, i := range w.Nodes() {
		w.Term(i, cluster.Membership)
	}
	for _, i := range w.Nodes() {
		w.Kill(i, cluster.Authcallout, cluster.NATS)
		team.NoError(w.t, os.RemoveAll(filepath.Join(w.NodeDir(i), "state")))
	}
	meanwhile()
	for _, i := range w.Nodes() {
		w.StartNode(i)
	}
	w.WaitHealthy(2 * time.Minute)
}

func (w *removalsWorld) wantAccessRemoved() {
	w.t.Helper()
	w.WaitForLogin(w.people["stays"], w.Nodes()...)
	w.WaitForLogin(w.newKey, w.Nodes()...)
	w.WantLoginResult(team.LoginDenied, w.people["revoked"])
	w.WantLoginResult(team.LoginDenied, w.people["replaced"])
	for name, want := range map[string]string{"stays": "active member", "suspended": "suspended member", "demoted": "active member"} {
		var shown struct{ User struct{ Status, Role string } }
		team.NoError(w.t, json.Unmarshal([]byte(w.run(0, "", "--direct user show --json "+name).Stdout), &shown))
		if got := shown.User.Status + " " + shown.User.Role; got != want {
			w.t.Errorf("%s is restored as %s, want %s", name, got, want)
		}
	}
	if members := w.run(0, "", "--direct room members ops --json").Stdout; strings.Contains(members, `"removed"`) {
		w.t.Errorf("the removed member is back: %s", members)
	}
}
