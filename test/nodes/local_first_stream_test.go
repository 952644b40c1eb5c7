package nodes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A brand-new local cluster confirms its first changes without waiting for old leases. A recreated users' stream still
// waits, both in the services that the first start launched and after a repair, restore, restart or key rotation.
func TestOnlyANewClusterSkipsTheWaitForOldLeases(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	c := &youngCluster{LocalRunner: cluster.NewLocalRunner(t)}

	if out := c.run("local", "up"); strings.Contains(out, "leaving the creation of the streams") {
		tier.GiveUp(t, "the servers started too slowly:\n%s", out)
	} else if strings.Contains(out, "services that ran before") {
		t.Errorf("a new cluster waited for old leases:\n%s", out)
	}
	if age := c.ageAtNextChange(); age > tier.Limit(lease.MaxLease, cluster.Patience) {
		t.Errorf("a new cluster confirmed its first change only after %s", age)
	}

	c.recreateUsers()
	c.wantWait("a recreation")

	key, backup := filepath.Join(c.Home, "backup.key"), filepath.Join(c.Home, "first.backup")
	c.run("backup", "key", "--out", key)
	c.run("--direct", "backup", "create", "--out", backup, "--recipients-file", key+".pub")
	js := c.connect()
	team.NoError(t, js.DeleteStream(t.Context(), stream.Name(stream.Users)))
	js.Conn().Close()
	c.run("--direct", "cluster", "repair", "users", "--empty", "--yes")
	c.run("--direct", "restore", backup, "--merge", "--age-identity", key, "--yes")
	c.wantWait("a repair and a restore")

	c.run("local", "down")
	c.run("local", "up")
	c.recreateUsers()
	c.wantWait("a restart")

	c.run("local", "down")
	team.NoError(t, os.RemoveAll(filepath.Join(c.Dir, "secrets"))) // the next start generates new keys
	c.run("local", "up")
	c.recreateUsers()
	c.wantWait("a key rotation")
}

// youngCluster is a local cluster whose users' stream the test keeps recreating.
type youngCluster struct {
	*cluster.LocalRunner
	rooms int // how many room names have been used
}

// run runs unibusctl as the admin, and stops the test unless it succeeds.
func (c *youngCluster) run(args ...string) string {
	c.T.Helper()
	out, err := c.CLICommand(c.Home, args...).CombinedOutput()
	if err != nil {
		c.T.Fatalf("unibusctl %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// connect returns the JetStream API of a new connection with the operator's key. The caller closes it.
func (c *youngCluster) connect() jetstream.JetStream {
	c.T.Helper()
	d := c.Describe()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: d.NATSURLs[0], SeedFile: d.OpsSeed, CAFile: d.CA, Name: "test", Inbox: "_INBOX_ops", Timeout: cluster.Patience, Once: true,
	})
	team.NoError(c.T, err)
	return stream.JetStream(nc)
}

// recreateUsers replaces the users' stream with one that holds only the admin's record, while the services run.
func (c *youngCluster) recreateUsers() {
	t := c.T
	t.Helper()
	pair, err := userfile.ReadSeed(c.Describe().AdminIdentity)
	team.NoError(t, err)
	public, err := pair.PublicKey()
	team.NoError(t, err)
	admin, err := bus.ParseUserKey(public)
	team.NoError(t, err)

	js := c.connect()
	defer js.Conn().Close()
	users, err := js.Stream(t.Context(), stream.Name(stream.Users))
	team.NoError(t, err)
	record, err := users.GetLastMsgForSubject(t.Context(), stream.Subject(stream.Users, admin.Hex()))
	team.NoError(t, err)

	team.NoError(t, js.DeleteStream(t.Context(), stream.Name(stream.Users)))
	_, err = js.CreateStream(t.Context(), users.CachedInfo().Config)
	team.NoError(t, err)
	_, err = js.Publish(t.Context(), record.Subject, record.Data)
	team.NoError(t, err)
}

// ageAtNextChange creates a room through the API, and returns how old the users' stream was when that was confirmed.
func (c *youngCluster) ageAtNextChange() time.Duration {
	c.T.Helper()
	cluster.WaitFor(c.T, time.Minute, "a confirmed change", func() error {
		c.rooms++
		if out, err := c.CLICommand(c.Home, "room", "create", fmt.Sprint("room", c.rooms)).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	confirmedAt := time.Now()

	js := c.connect()
	defer js.Conn().Close()
	users, err := js.Stream(c.T.Context(), stream.Name(stream.Users))
	team.NoError(c.T, err)
	return confirmedAt.Sub(users.CachedInfo().Created)
}

func (c *youngCluster) wantWait(event string) {
	c.T.Helper()
	age := c.ageAtNextChange()
	c.T.Logf("after %s, a change was confirmed when the stream was %s old", event, age.Round(time.Millisecond))
	if age < lease.MaxLease {
		c.T.Errorf("after %s, a change did not wait for old leases", event)
	}
}
