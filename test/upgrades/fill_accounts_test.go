package upgrades

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// This file continues fill_test.go with the features of application accounts.

// useGrantsOfLevel10 stores a grant with a preset and a limit of connections. The returned function checks that it still holds.
func useGrantsOfLevel10(w team.GrantWorld) (check func()) {
	w.T.Helper()
	p := addUser(w.World, "with-preset")
	w.Want(0, "account grant shop with-preset --preset publish:orders.new --allow-publish payments.new --max-connections 7")
	return func() {
		w.T.Helper()
		w.Want(0, "user show with-preset --json", `"max_connections": 7`)
		w.WaitForRights(team.KeyOfPerson(p), "orders.new payments.new")
	}
}

// useWorkload stores an issuer and a workload login. The returned function checks that a job logs in on each node.
func useWorkload(t *testing.T, w *team.World) (check func()) {
	t.Helper()
	run := func(line string) string {
		return team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) }))
	}
	issuer := external.StartIssuer(t)
	run("issuer add ci " + issuer.URL + " --keys " + issuer.KeysFile)
	run("credential create job --account shop")
	created := run("workload create job main --issuer ci --account shop --claim repository_id=74")
	_, audience, _ := strings.Cut(strings.TrimSpace(created), "Audience: ")
	return func() {
		t.Helper()
		for _, i := range w.Nodes() {
			cluster.WaitFor(t, cluster.Patience, "a job to log in", func() error {
				nc, err := nats.Connect(w.NATSURL(i), nats.RootCAs(w.CA()), nats.Token(issuer.Token(audience, external.GitHubClaims())))
				if err == nil {
					nc.Close()
				}
				return err
			})
		}
	}
}

// useShare lets the account stats receive the events of shop. The returned function checks that one arrives, from n1 at n2.
func useShare(w team.GrantWorld) (check func()) {
	w.T.Helper()
	w.RenderShares("from=shop to=stats subjects=events.>")
	w.Want(0, "cluster reload --yes")
	p := addUser(w.World, "sharer")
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

// useLeafNode links a stock nats-server to the account edge. The returned function checks that a request from the cluster reaches a
// service behind that leaf node, and that the reply comes back.
func useLeafNode(w team.GrantWorld) (check func()) {
	w.T.Helper()
	dir := filepath.Join(w.T.TempDir(), "site")
	w.Want(0, "token create site --account edge --leaf --out "+dir)
	token := strings.TrimSpace(w.Want(0, "token create head-office --account edge"))
	site := external.StartSite(w.T, filepath.Join(w.Bin, "nats-server"), dir)
	site.WaitForLink()
	if _, err := site.Connect().Subscribe("site.ping", func(m *nats.Msg) { _ = m.Respond(nil) }); err != nil {
		w.T.Fatal(err)
	}
	return func() {
		w.T.Helper()
		for _, i := range w.Nodes() {
			cluster.WaitFor(w.T, time.Minute, "the leaf node to answer a client of "+w.Node(i), func() error {
				nc, err := w.Dial(i, nats.Token(token))
				if err != nil {
					return err
				}
				defer nc.Close()
				_, err = nc.Request("site.ping", nil, 5*time.Second)
				return err
			})
		}
	}
}

// useLevel12 stores a disabled key, a read-only grant and a personal invite with an account. The returned function checks that
// the key is still rejected, that the reader can log in but not publish, and that the invite has kept its permissions.
func useLevel12(w team.GrantWorld) (check func()) {
	w.T.Helper()
	keyless, reader := addUser(w.World, "keyless"), addUser(w.World, "read-only")
	w.Want(0, "user set keyless --machine")
	w.Want(0, "account grant shop keyless")
	w.WaitForRights(team.KeyOfPerson(keyless), team.ShopSubjects)
	w.Want(0, "user set keyless --no-key --yes")
	w.Want(0, "account grant shop read-only --read-only")
	w.Want(0, "invite create invited --account shop --allow-publish invited.only")

	return func() {
		w.T.Helper()
		w.WaitForRights(team.KeyOfPerson(keyless), "refused")
		w.WaitForRights(team.KeyOfPerson(reader), "")
		w.Want(0, "invite list --json", `"invited.only"`)
	}
}
