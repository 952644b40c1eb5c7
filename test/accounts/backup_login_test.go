package accounts

import (
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// deriveBackupLogin derives the key of a backup login as docs/design/backup-format.md describes it.
func deriveBackupLogin(t *testing.T, seedFile string) *team.Person {
	t.Helper()
	seed, err := team.ReadKeyPair(t, seedFile).Seed()
	noError(t, err)
	_, _, raw, err := nkeys.DecodeSeed(seed)
	noError(t, err)
	raw, err = hkdf.Key(sha256.New, raw, nil, "unibus/v1/backup-login", 32)
	noError(t, err)
	pair, err := nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, raw)
	noError(t, err)
	login, err := team.PersonFromKeyPair("backup", pair)
	noError(t, err)
	return login
}

// The backup logins enter application accounts only, and can do there only what a backup or a restore does. They are audited, and
// not closed as unknown users.
func TestBackupLoginIsLimited(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop", "ci")
	fillStream(t, s.enter(t, 1, "shop"), jetstream.StreamConfig{Name: "ORDERS"}, 1)
	for parent, mayRestore := range map[string]bool{"membership-ctrl": false, "ops": true} {
		login := deriveBackupLogin(t, s.Seed(parent))
		violations := make(chan error, 16)
		dial := func(account string) (*nats.Conn, error) {
			return s.Dial(2, nats.Nkey(login.Key().NKey(), login.Sign), nats.Token(account), nats.NoReconnect(),
				nats.CustomInboxPrefix("_INBOX.unibus-backup"),
				nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { violations <- err }))
		}
		for _, account := range []string{"", "SYS", "CTRL", "AUTH", "BUS", "WAIT", "APP_", "APP_other", "shop"} {
			cluster.WaitFor(t, time.Minute, "a refusal", func() error {
				_, err := dial(account)
				if err == nil {
					t.Fatalf("the login of %s enters %q", parent, account)
				}
				if errors.Is(err, nats.ErrAuthorization) {
					return nil
				}
				return err
			})
		}
		var nc *nats.Conn
		for _, account := range []string{"APP_ci", "APP_shop"} {
			cluster.WaitReady(t, time.Minute, "a login", func() (err error) {
				nc, err = dial(account)
				return err
			})
		}
		wantViolation := func(subject string, err error) {
			t.Helper()
			noError(t, err)
			select {
			case err := <-violations:
				if !errors.Is(err, nats.ErrPermissionViolation) || !strings.Contains(err.Error(), subject) {
					t.Fatalf("%s: %s: %v", parent, subject, err)
				}
			case <-time.After(30 * time.Second):
				t.Fatalf("the login of %s may use %s", parent, subject)
			}
		}
		denied := []string{
			"ORDERS.0", "$KV.prices.key", "$JS.API.STREAM.CREATE.NEW", "$JS.API.STREAM.PURGE.ORDERS",
			"$JS.API.STREAM.MSG.DELETE.ORDERS", "$JS.API.CONSUMER.MSG.NEXT.ORDERS.c", "$SYS.REQ.ACCOUNT.PING.CONNZ",
		}
		restores := []string{
			"$JS.API.STREAM.RESTORE.NEW", "$JS.API.STREAM.DELETE.NEW", "$JS.API.STREAM.UPDATE.NEW",
			"$JS.API.CONSUMER.CREATE.NEW", "$JS.API.CONSUMER.CREATE.ORDERS.c", "$JS.API.CONSUMER.DELETE.ORDERS.c", "$JS.API.CONSUMER.PAUSE.ORDERS.c",
		}
		if !mayRestore {
			denied = append(denied, restores...)
			restores = nil
		}
		for _, subject := range denied {
			wantViolation(subject, nc.Publish(subject, nil))
		}
		for _, subject := range []string{"ORDERS.0", "_INBOX.>", "$JS.EVENT.>"} {
			_, err := nc.SubscribeSync(subject)
			wantViolation(subject, err)
		}
		for _, subject := range append(restores, "$JS.API.STREAM.INFO.ORDERS") {
			_, err := nc.Request(subject, nil, 30*time.Second)
			noError(t, err)
		}

		// A restarted auth service checks every connection that it finds, before it is ready.
		s.Term(2, cluster.Authcallout)
		s.StartNode(2, cluster.Authcallout)
		s.WaitHealthy(time.Minute)
		cluster.Hold(t, 3*time.Second, "the connection", nc.Flush)
		for _, account := range []string{"ci", "shop"} {
			cluster.WaitFor(t, time.Minute, "the login in the audit log", func() error {
				for line := range strings.Lines(s.CLI("audit", "list", "--action", "connect", "--limit", "500").Stdout) {
					if strings.Contains(line, login.Key().NKey()[:8]) && strings.Contains(line, "allow") && strings.Contains(line, account) {
						return nil
					}
				}
				return fmt.Errorf("no entry for %s", account)
			})
		}
	}
}

// A backup login lasts for days, so an auth service that no longer has its key closes it. Its server is neither reloaded nor restarted.
func TestRetiredBackupLoginIsClosed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	conns := map[string]*nats.Conn{}
	for _, parent := range []string{"membership-ctrl", "ops"} {
		login := deriveBackupLogin(t, s.Seed(parent))
		cluster.WaitReady(t, time.Minute, "a login", func() (err error) {
			conns[parent], err = s.Dial(2, nats.Nkey(login.Key().NKey(), login.Sign), nats.Token("APP_shop"), nats.NoReconnect())
			return err
		})
	}
	for parent, setting := range map[string]string{"membership-ctrl": "UNIBUS_BACKUP_KEYS", "ops": "UNIBUS_RESTORE_KEYS"} {
		cluster.Hold(t, time.Second, "the connection of "+parent, conns[parent].Flush)
		s.SetEnv(2, cluster.Authcallout, setting, team.NewPerson(t, "next").Key().NKey())
		s.Term(2, cluster.Authcallout)
		s.StartNode(2, cluster.Authcallout)
		cluster.WaitFor(t, time.Minute, "the end of the login of "+parent, func() error {
			if !conns[parent].IsClosed() {
				return errors.New("it is open")
			}
			return nil
		})
	}
}
