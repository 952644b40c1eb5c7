package upgrades

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// refuseShareAtLevel9 checks that a reload stops at the first node that has a share. The returned function checks that level 10
// takes it.
func refuseShareAtLevel9(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	reload := func(args ...string) cluster.Result {
		return team.RetryCommand(func() cluster.Result { return w.CLI(append([]string{"cluster", "reload", "--yes"}, args...)...) })
	}
	const share = "from=shop to=stats subjects=events.>"
	w.SetAccounts("shop", "stats")
	w.RenderShares(share)
	if r := reload(); r.Code != 1 || !strings.Contains(r.Stderr, "need level 10") || !strings.Contains(r.Stderr, "not reloaded: n2, n3") {
		t.Errorf("a share at level 9: %+v", r)
	}
	w.RenderShares()
	w.ReloadServer(1)
	return func() {
		t.Helper()
		w.RenderShares(share)
		if r := reload(); r.Code != 0 || !strings.Contains(r.Stderr, "works on all 3 nodes") {
			t.Errorf("a share at level 10: %+v", r)
		}
	}
}

// useShare lets the account stats receive the events of shop. The returned function checks that one arrives, from n1 at n2.
func useShare(w team.GrantWorld) (check func()) {
	w.T.Helper()
	w.RenderShares("from=shop to=stats subjects=events.>")
	w.Want(0, "cluster reload --yes")
	p := w.AddUser("sharer")
	w.Want(0, "account grant shop sharer")
	w.Want(0, "account grant stats sharer")
	dial := func(i int, account string) (*nats.Conn, error) {
		return w.Dial(i, append(p.Options(w.CA()), nats.Token("APP_"+account), nats.NoReconnect())...)
	}
	return func() {
		w.T.Helper()
		cluster.WaitFor(w.T, time.Minute, "an event through the share", func() error {
			importer, err := dial(2, "stats")
			if err != nil {
				return err
			}
			defer importer.Close()
			events, err := importer.SubscribeSync("events.sold")
			if err != nil {
				return err
			}
			exporter, err := dial(1, "shop")
			if err != nil {
				return err
			}
			defer exporter.Close()
			if err := exporter.Publish("events.sold", nil); err != nil {
				return err
			}
			_, err = events.NextMsg(time.Second)
			return err
		})
	}
}
