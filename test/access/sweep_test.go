package access

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// dropConnectionEvents configures the servers so that the auth services only learn of connections by listing them.
func dropConnectionEvents(l *cluster.Layout) error {
	for i := 1; i <= 3; i++ {
		file := filepath.Join(l.Etc(i), "nats", "conf.d", "accounts.conf")
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		before, after, found := bytes.Cut(text, []byte(`{ stream: { account: SYS, subject: "$SYS.ACCOUNT.BUS.*" } }`))
		if !found {
			return fmt.Errorf("%s doesn't import the connection events", file)
		}
		if err := cluster.WriteFile(file, append(before, after...), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// overwriteUser changes a user's record directly, because the Store would close the user's connections itself.
func (w *world) overwriteUser(p *team.Person, edit func(*record.User)) {
	u, _, _ := w.View.State().User(p.Key())
	edit(&u)
	value, err := json.Marshal(u)
	team.NoError(w.T, err)
	_, err = w.Ops().Request("$KV.UNIBUS_users."+p.Key().Hex(), value, cluster.Patience)
	team.NoError(w.T, err)
}

// In a healthy cluster, only n3's own auth service lists its connections. Whatever then happens to that service, the connections
// of a revoked and an expired user are closed, although no event has told the other services about them.
func TestSweepsCoverAFailedAuthService(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, fail := range map[string]func(*world){
		"killed": func(w *world) { w.Kill(3, cluster.Authcallout) },
		"frozen": func(w *world) { w.Pause(3, cluster.Authcallout) },
		"without a lease": func(w *world) {
			w.Kill(3, cluster.Membership) // its reports would put the node back in service
			ops, ctx := w.Ops(), w.T.Context()
			go func() {
				for ; ctx.Err() == nil; cluster.Wait(ctx, time.Second) {
					_ = ops.Publish(protocol.NodeSubject("n3"), []byte(`{"v":1,"node":"n3","away":true}`))
				}
			}()
			cluster.WaitReady(w.T, cluster.Patience, "n3 to give up its lease", func() error {
				for _, h := range w.View.Holders() {
					if h.Service == "authcallout" && h.Node == "n3" {
						return fmt.Errorf("%s has one", h.Instance)
					}
				}
				return nil
			})
		},
		"previous release": func(w *world) {
			w.SetBinary(3, cluster.Authcallout, filepath.Join(cluster.Released(w.T, cluster.Release12b), "unibus-authcallout"))
			w.Kill(3, cluster.Authcallout)
			w.StartNode(3, cluster.Authcallout)
			w.WaitHealthy(time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			options := cluster.Options{Long: true, Edit: dropConnectionEvents}
			if name == "previous release" { // it runs only until the upgrade is finished
				options.Bin = cluster.Released(t, cluster.Release12b)
			}
			w := newWorld(t, options)
			if options.Bin != "" {
				w.StartCurrentRelease()
				w.WaitHealthy(cluster.StartTimeout)
			}
			revoked, expired, other := w.AddUser("revoked"), w.AddUser("expired"), w.AddUser("other")
			cluster.Wait(t.Context(), 6*time.Second) // the services list all nodes just after they start
			lost := []*wire.Conn{w.ConnectRaw(3, revoked), w.ConnectRaw(3, expired)}
			kept := w.ConnectRaw(3, other)
			knownToOne := func() error {
				if n := w.Metric(cluster.Authcallout, "unibus_enforce_connections"); n != 3 {
					return fmt.Errorf("the auth services together know of %v connections, want 3", n)
				}
				return nil
			}
			cluster.WaitFor(t, 40*time.Second, "the list of n3", knownToOne)
			cluster.Hold(t, 3*time.Second, "no other service lists n3", knownToOne)
			team.WantOpen(t, append(lost, kept)...) // this also answers the server's pings

			fail(w)
			now := time.Now()
			w.overwriteUser(revoked, func(u *record.User) { u.Status, u.RevokedAt = bus.Revoked, &now })
			w.overwriteUser(expired, func(u *record.User) { u.ExpiresAt = new(now.Add(2 * time.Second)) })
			cluster.WaitWithin(t, 45*time.Second, "both connections to close", func() error {
				if closed := team.ClosedIndexes(lost); len(closed) < 2 {
					return fmt.Errorf("only %v are closed", closed)
				}
				return nil
			})
			t.Logf("closed after %s", time.Since(now).Round(time.Second))
			team.WantOpen(t, kept)
		})
	}
}
