package leaves

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// These reply subjects are refused from a client. Neither changes anything: there is no such consumer.
const (
	apiReply = "$JS.API.INFO"
	ackReply = "$JS.ACK.NONE.none.1.1.1.1.1"
)

// What a leaf node reaches through each kind of share, which is why inventory.CheckLeafShares accepts two of the six. For the other
// four, the test gives the servers by hand what unibus refuses to render. If a later nats-server fails those, they can be allowed.
func TestLeafBesideEachShare(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{
		Accounts: []string{"farm"},
		Shares: []string{
			newsShare, "from=hq to=shop service=report.*",
			"from=farm to=hq subjects=events.>", "from=farm to=hq service=weigh",
			"from=farm to=hq consumer=F/f", "from=hq to=farm consumer=H/h",
		},
		Edit: func(l *cluster.Layout) error {
			external.EditSiteFile(t, l.Etc(1), "nats/conf.d/accounts.conf", ", max_leafnodes: 0", "")
			external.EditSiteFile(t, l.Etc(1), "nats/conf.d/account-lists.conf", `unibus_leaves: "=shop"`, `unibus_leaves: "=farm+shop"`)
			return nil
		},
	})
	hq := w.client(1, "hq", "hq")
	shop := w.link(1, w.leafToken("shop"))
	farmDir := filepath.Join(t.TempDir(), "farm")
	w.Want(0, "token create farm --account farm --leaf --out "+farmDir)
	farm := w.link(1, tokenIn(farmDir))
	all, err := hq.SubscribeSync(">")
	must(t, errors.Join(err, hq.Flush()))
	// arrives returns the next message in hq with this payload.
	arrives := func(payload string) *nats.Msg {
		for {
			m, err := all.NextMsg(patience)
			must(t, err)
			if string(m.Data) == payload {
				return m
			}
		}
	}
	hears := func(c *wire.Conn, subject string) wire.Message {
		m, err := c.Await(func(m wire.Message) bool { return m.Subject == subject })
		must(t, err)
		return m
	}

	// Imported subjects hold: the site hears only them, and sends nothing back.
	must(t, shop.LeafSub(">"))
	must(t, errors.Join(hq.Publish("private", nil), hq.PublishRequest("news.a", "private", nil)))
	hears(shop, "news.a")
	if slices.ContainsFunc(shop.Messages, func(m wire.Message) bool { return m.Subject == "private" }) {
		t.Error("the site hears a subject that is not shared")
	}
	for _, subject := range []string{"private", "news.a", "_R_.a.b", "report.a.b", "report.a"} {
		must(t, shop.LeafPub(subject, apiReply, "from shop"))
	}
	// An imported service holds: the server replaces the reply subject. It passes on only that of an ack, as it does for a client's
	// push consumer: see TestSharesBetweenAccounts.
	if m := arrives("from shop"); m.Subject != "report.a" || !strings.HasPrefix(m.Reply, "_R_.") {
		t.Errorf("the site reaches %s with the reply subject %s", m.Subject, m.Reply)
	}

	wantReply := func(share, want string) {
		t.Helper()
		if got := arrives(share).Reply; got != want {
			t.Errorf("%s: the other account gets the reply subject %q, so this share may hold now", share, got)
		}
	}
	must(t, farm.LeafPub("events.a", apiReply, "exported subjects"))
	wantReply("exported subjects", apiReply)
	must(t, farm.LeafPub("$JS.hq.API.CONSUMER.INFO.H.h", ackReply, "an imported consumer"))
	wantReply("an imported consumer", ackReply)
	for share, subject := range map[string]string{"an exported service": "weigh", "an exported consumer": "$JS.ACK.F.f.1.1.1.1.1"} {
		must(t, errors.Join(farm.LeafSub(subject), hq.PublishRequest(subject, "inbox", nil)))
		must(t, farm.LeafPub(hears(farm, subject).Reply, ackReply, share))
		wantReply(share, ackReply)
	}
}
