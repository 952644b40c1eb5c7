package upgrades

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Today's auth service mints more for a preset than that of level 10, within denies and limits. Neither closes the other's sessions.
func TestPresetSessionsOutlastAnUpgrade(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old, now := cluster.Released(t, cluster.Release10), cluster.BinariesAtLevel(t, stream.Level10)
	w := team.GrantWorld{World: team.Start(t, cluster.Options{Bin: now, Accounts: []string{"shop"}, Long: true}), T: t}
	w.WriteAdminSeed(w.Admin)
	w.SetUpGroups()
	getsLookup := map[*team.Person]bool{w.AddMember("member"): true, w.AddMember("denied"): false, w.AddMember("limited"): false}
	w.Want(0, "account grant shop denied --deny-publish $JS.API.STREAM.NAMES")
	w.Want(0, "account grant shop limited --allow-publish $JS.API.INFO --allow-publish $JS.API.*.*.> --allow-publish $JS.FC.>")
	sso, _ := access.SSO(w.View.State())
	reader := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"read-bucket:carts"}}
	w.Must(change.SetSSO(t.Context(), w.Store, bus.SSOSettings{
		Issuer: sso.Issuer, Client: sso.Client, Lasts: sso.Lasts, SignIn: sso.SignIn,
		Groups: []bus.SSOGroup{{Group: "dev", Rooms: []bus.InvitedRoom{}, Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: reader}}}},
	}))
	for p := range getsLookup {
		w.SignIn(p, "dev")
	}
	w.Want(0, "acl explain member", "$JS.API.STREAM.NAMES")
	w.Want(1, "acl can-i limited publish $JS.API.STREAM.NAMES --account shop", "preset read-bucket:carts, deny publish")

	var sessions []*nats.Conn
	for _, bin := range []string{old, now, old} {
		w.Bin = bin
		for _, i := range w.Nodes() {
			w.Term(i, cluster.Authcallout)
			w.StartNode(i)
			w.WaitHealthy(time.Minute)
		}
		for p, isAllowed := range getsLookup {
			nc := openSession(w, p)
			sessions = append(sessions, nc)
			err := errors.Join(nc.Publish(bus.StreamLookupSubject, nil), nc.Flush(), nc.LastError())
			if want := isAllowed && bin == now; (err == nil) != want {
				t.Errorf("the lookup of %s with %s: %v", p.Name, bin, err)
			}
			w.Want(0, fmt.Sprintf("user set %s --budget %d", p.Name, len(sessions))) // any change has the services check the user's sessions
		}
		cluster.Hold(t, 2*time.Second, "all sessions", func() (err error) {
			for _, nc := range sessions {
				err = errors.Join(err, nc.Flush())
			}
			return err
		})
	}
}

func openSession(w team.GrantWorld, p *team.Person) (nc *nats.Conn) {
	w.T.Helper()
	cluster.WaitReady(w.T, time.Minute, "a login of "+p.Name, func() (err error) {
		nc, err = w.Dial(1, team.KeyOfPerson(p), nats.Token("APP_shop"), nats.NoReconnect())
		return err
	})
	return nc
}
