package leaves

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// Only a machine that an admin has named is a leaf node, and each loss of access ends its link before the command returns.
func TestLeafAccess(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := start(t, cluster.Options{})
	t.Run("other credentials", func(t *testing.T) { w.in(t).checkOtherCredentials() })
	t.Run("the cluster's keys", func(t *testing.T) { w.in(t).checkClusterKeys() })
	t.Run("who gets a token", func(t *testing.T) { w.in(t).checkWhoGetsAToken() })
	t.Run("lost access", func(t *testing.T) { w.in(t).checkLostAccess() })
	t.Run("mappings", func(t *testing.T) { w.in(t).checkMappings() })
}

func withKey(pair nkeys.KeyPair, account string) credential {
	return func(nonce string) map[string]any {
		fields := wire.AuthFields(pair, nonce)
		fields["auth_token"] = account
		return fields
	}
}

func (w world) checkOtherCredentials() {
	w.Want(0, "account grant shop admin")
	w.wantRefused("nobody", withToken(""))
	w.wantRefused("a person's key", withKey(w.Admin.Pair, "APP_shop"))
	w.wantRefused("a key for the rooms", withKey(w.Admin.Pair, ""))
	w.wantRefused("a token for the rooms", withToken(strings.TrimSpace(w.Want(0, "token create --rooms"))))
	w.wantRefused("a program's token", withToken(w.clientToken("program", "shop")))
	w.waitForOutput("conn problems --json", "not_a_leaf")

	token := w.leafToken("site")
	w.link(1, token)
	w.Want(0, "conn list --user site --json", `"leaf_node": true`)
	if _, err := w.Dial(1, nats.Token(token)); !errors.Is(err, nats.ErrAuthorization) {
		w.T.Errorf("a client with the token of a leaf node: %v", err)
	}
}

func (w world) checkClusterKeys() {
	files, _ := filepath.Glob(w.Seed("*"))
	tried := 0
	for _, file := range files {
		if pair, err := userfile.ReadSeed(file); err == nil {
			w.wantRefused(filepath.Base(file), withKey(pair, ""))
			tried++
		}
	}
	if tried < 8 {
		w.T.Errorf("only %d keys were tried", tried)
	}
}

func (w world) checkWhoGetsAToken() {
	out := " --leaf --out " + filepath.Join(w.T.TempDir(), "site")
	w.clientToken("limited", "shop", "--full --deny-publish $JS.API.STREAM.DELETE.>")
	w.Want(0, "account grant shop admin")
	w.Want(1, "token create limited --account shop"+out, "limited rights")
	w.Want(1, "token create --user admin --account shop"+out, "only a machine")
	w.Want(1, "token create other --account hq"+out, "account set hq --leaves")
	w.Want(2, "token create other --account shop --subscribe-only"+out, "account of its own")
	w.Want(1, "user show other")

	robot := w.AddUser("robot")
	w.Want(0, "user set robot --machine")
	w.Want(0, "account grant shop robot")
	_, err := w.SDK(w.T, robot).CreateLoginToken(w.T.Context(), "robot", bus.NewLoginToken{Account: "shop", Leaf: true})
	if !strings.Contains(fmt.Sprint(err), "only an admin") {
		w.T.Errorf("a machine makes itself a leaf node: %v", err)
	}
	w.Want(0, "account grant hq robot")
	created, err := w.SDK(w.T, w.Admin).CreateLoginToken(w.T.Context(), "robot", bus.NewLoginToken{Account: "hq", Leaf: true})
	must(w.T, err)
	w.wantRefused("a token for an account that allows none", withToken(created.Token))
}

func (w world) checkLostAccess() {
	bystander := w.link(2, w.leafToken("bystander"))
	bystander.KeepAlive()
	for i, command := range []string{
		"user revoke NAME --yes",
		"--direct user revoke NAME --yes",
		"user suspend NAME --yes",
		"user set NAME --machine=false",
		"token revoke TOKEN --yes",
		"account revoke shop NAME --yes",
		"account grant shop NAME --deny-publish $JS.API.STREAM.DELETE.> --yes",
	} {
		name := fmt.Sprint("site", i)
		token := w.leafToken(name)
		id, _ := bus.LoginTokenID(token)
		links := w.linkEverywhere(token)
		w.Want(0, strings.NewReplacer("NAME", name, "TOKEN", id).Replace(command))
		wantEnded(w.T, command, links...)
		w.wantRefused("after "+command+", the site", withToken(token))
	}
	team.WantOpen(w.T, bystander)
}

// checkMappings shows that a site reaches JetStream as the domain hub, and that a client gains nothing by that name.
func (w world) checkMappings() {
	t := w.T
	site := external.StartSite(t, w.server(), w.siteDir("store"))
	site.WaitForLink()
	hub, err := jetstream.NewWithDomain(site.Connect(), protocol.HubDomain)
	must(t, err)
	var bucket jetstream.KeyValue
	cluster.WaitReady(t, patience, "a bucket in the cluster", func() error {
		if bucket, err = hub.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "prices"}); err != nil {
			return err
		}
		_, err = bucket.PutString(t.Context(), "tea", "3")
		return err
	})
	for i, rights := range []string{"--deny-publish $JS.API.> --deny-publish $KV.>", "--allow-publish $JS.hub.>"} {
		c, err := w.DialRaw(1, patience)
		must(t, err)
		must(t, c.Connect(map[string]any{"auth_token": w.clientToken(fmt.Sprint("client", i), "shop", "--full", rights)}))
		for _, call := range []string{"INFO", "STREAM.DELETE.KV_prices", "CONSUMER.CREATE.KV_prices", "DIRECT.GET.KV_prices", "$KV.prices.tea"} {
			if err := c.Pub("$JS.hub.API."+call, "reply", ""); !errors.Is(err, wire.ErrDenied) {
				t.Errorf("with %s, a client may call %s: %v", rights, call, err)
			}
		}
		c.Close()
	}
	if entry, err := bucket.Get(t.Context(), "tea"); err != nil || string(entry.Value()) != "3" {
		t.Errorf("the site reads %v, %v", entry, err)
	}
}

// The server ends a link at the expiry that it had at its login, and --direct closes one by itself.
func TestLinksEndWithoutAuthServices(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{})
	shortened := w.linkEverywhere(w.leafToken("shortened"))
	w.Want(0, "user set shortened --expires 3s")
	waitUntilEnded(t, shortened...)

	revoked := w.linkEverywhere(w.leafToken("revoked"))
	expiring := w.linkEverywhere(w.leafToken("expiring", "--expires 20s"))
	for _, node := range w.Nodes() {
		w.Pause(node, cluster.Authcallout)
	}
	team.WantOpen(t, expiring...)
	w.Want(0, "--direct user revoke revoked --yes")
	wantEnded(t, "a revoke", revoked...)
	waitUntilEnded(t, expiring...)
}

// waitUntilEnded answers the server's pings meanwhile, so that no link ends for its silence.
func waitUntilEnded(t *testing.T, links ...*wire.Conn) {
	t.Helper()
	cluster.WaitFor(t, patience, "the links to end", func() (err error) {
		for _, c := range links {
			if c.Flush() == nil {
				err = errors.New("a link remains")
			}
		}
		return err
	})
}
