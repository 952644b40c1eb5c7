package accounts

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A reload adds an account, and closes no connection. It can be granted once every server has it. Admins see its usage, and others
// only what they may use.
func TestAddingAnAccountDisconnectsNobody(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	base := loginWorld{startWorld(t, cluster.Options{}), t}
	w := shopWorld{base, base.AddUser("program")}
	inRooms := w.ConnectRawToAllNodes(w.Admin)
	for _, c := range inRooms {
		c.KeepAlive()
	}
	w.waitForOutput(0, "account list", "There is no account")
	w.wantRefusal(w.Admin, "there is no account shop", "account", "grant", "shop", "program")

	w.RenderAccounts("shop disk=8MB memory=1MB streams=3 consumers=4 connections=5", "billing")
	w.ReloadServer(1)
	w.waitForOutput(0, "account list", "account shop is missing on n2 and n3")
	w.waitForOutput(1, "account grant shop program", "account shop has not reached")
	w.ReloadServer(2)
	w.ReloadServer(3)
	w.waitForOutput(0, "account grant shop program")
	team.WantOpen(t, inRooms...)

	js := w.jetStream(1)
	createStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 2)
	leader := createStream(t, js, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage}, 1)
	for n := range 3 { // each has one replica, on any node
		eventually(t, "a consumer", func(ctx context.Context) error {
			_, err := js.CreateOrUpdateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Durable: fmt.Sprint("c", n), Replicas: 1})
			return err
		})
	}
	info := w.waitForShop("the usage of shop", func(i bus.AppAccountInfo) bool {
		u := i.Usage
		return u.Streams == 2 && u.Consumers == 3 && u.Connections == 1 && u.Disk > 0 && u.Memory > 0 && len(i.Streams[1].Nodes) == 3
	})
	if want := (bus.AppAccountLimits{Disk: 8 << 20, Memory: 1 << 20, Streams: 3, Consumers: 4, Connections: 5}); info.Limits != want || info.Users != 1 {
		t.Errorf("%+v", info)
	}
	if cache, orders := info.Streams[0], info.Streams[1]; !cache.Memory || !cache.SingleReplica || orders.Memory || orders.SingleReplica {
		t.Errorf("%+v", info.Streams)
	}
	w.waitForOutput(0, "--direct account show shop", "program", "ORDERS", "only "+leader)

	var seen bus.AppAccountList
	decode(t, w.as(w.granted("reader", "--subscribe-only"), "account", "list", "--json").Stdout, &seen)
	if len(seen.Accounts) != 1 || seen.Accounts[0].Name != "shop" || len(seen.Accounts[0].Streams) > 0 {
		t.Errorf("a user who may only subscribe in shop sees %+v", seen)
	}
	w.wantRefusal(w.program, "there is no account billing", "account", "show", "billing")
}

// sshNodes lets unibusctl run its script for the nodes of a test cluster, whose systemctl can only reload. It returns the
// environment for that, and a function that writes the inventory with the accounts that were last rendered.
func sshNodes(t *testing.T, w *team.World) (env map[string]string, writeInventory func()) {
	t.Helper()
	dir := t.TempDir()
	write := func(name, text string) { noError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700)) }
	write("ssh", `#!/bin/sh
for word; do host=$last; last=$word; done
export NODE="${host#*@}"
etc="`+w.Dir+`/$NODE/etc"
sed -e "s|^base=.*|base=`+dir+`/$NODE|" -e "s|/etc/unibus|$etc|g" -e "s|/usr/lib/unibus/|`+w.Bin+`/|g" | sh -s | sed "s|$etc|/etc/unibus|"
`)
	write("systemctl", `#!/bin/sh
[ "$1" != reload ] || exec kill -HUP "$(cat "`+dir+`/$NODE.pid")"
echo 0
`)
	for _, i := range w.Nodes() {
		write(w.Node(i)+".pid", strconv.Itoa(w.PID(i, cluster.NATS)))
	}
	env = map[string]string{"PATH": dir + ":" + os.Getenv("PATH"), "UNIBUS_INVENTORY": filepath.Join(dir, "nodes.env")}
	return env, func() {
		text, err := os.ReadFile(w.Inventory())
		noError(t, err)
		write("nodes.env", regexp.MustCompile(`"(n\d) `).ReplaceAllString(string(text), `"$1 ssh=root@$1 `))
	}
}

// A rollout adds an account without closing a connection, refuses to remove one that has any stream, and removes an empty one by
// a reload.
func TestRolloutOfAccounts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	env, writeInventory := sshNodes(t, w.World)
	rollout := func(code int, args string, words ...string) {
		t.Helper()
		writeInventory()
		if r := w.CLIEnvironment(env, nil, strings.Fields("cluster rollout "+args)...); !hasOutput(r, code, words) {
			t.Fatalf("rollout %s: %+v, want exit %d and %q", args, r, code, words)
		}
	}
	program := w.connectShop(1, nats.NoReconnect())
	js, err := jetstream.New(program)
	noError(t, err)
	inRooms := w.ConnectRawToAllNodes(w.Admin)
	for _, c := range inRooms {
		c.KeepAlive()
	}
	leader := createStream(t, js, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage}, 1) // no disk shows it
	rollout(0, "restart", leader+" has the only replica of shop/CACHE, in memory")

	w.RenderAccounts("shop", "billing")
	rollout(0, "reload --yes")
	w.waitForOutput(0, "account grant billing program")
	team.WantOpen(t, inRooms...)
	noError(t, program.Flush())

	w.RenderAccounts("billing")
	for _, verb := range []string{"reload", "reload --yes", "upgrade --yes", "restart --yes"} {
		rollout(1, verb, "account shop cannot be removed while it has streams: shop/CACHE")
	}
	wantMessages(t, js, "CACHE", 1)

	noError(t, js.DeleteStream(t.Context(), "CACHE"))
	w.waitForShop("no stream", func(i bus.AppAccountInfo) bool { return len(i.Streams) == 0 })
	rollout(0, "reload --yes")
	cluster.WaitFor(t, patience, "the end of the connection to the removed account", func() error {
		if !program.IsClosed() {
			return fmt.Errorf("it is %s", program.Status())
		}
		return nil
	})
	team.WantOpen(t, inRooms...)
	w.waitForOutput(0, "account list", "not declared", "names stay reserved")
	w.waitForOutput(0, "account revoke shop program --yes")
	if out := w.admin("account", "list"); strings.Contains(out, "shop") {
		t.Errorf("an account without servers and grants is listed:\n%s", out)
	}
}

// A rolling reload touches no server if its files have a critical finding, or while another node isn't ready.
func TestRolloutChecksBeforeItReloads(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	env, writeInventory := sshNodes(t, w)
	writeInventory()
	wantRejected := func(what, setting string, code int, reason string) {
		t.Helper()
		noError(t, os.WriteFile(filepath.Join(w.Etc(1), "nats/conf.d/local.conf"), []byte(setting), 0o600))
		r := w.CLIEnvironment(env, nil, strings.Fields("cluster rollout reload --yes --timeout 10s")...)
		if strings.Contains(r.Stderr, "n1: reload") {
			t.Fatalf("n1 was reloaded %s: %+v", what, r)
		}
		if !hasOutput(r, code, []string{reason}) {
			t.Fatalf("a reload %s: %+v, want exit %d and %q", what, r, code, reason)
		}
	}

	wantRejected("with a critical finding", "max_connections: 20", 1, "would not work")
	w.Kill(3, cluster.Authcallout)
	wantRejected("while n3 was not ready", "max_connections: 9000", 3, "the cluster has not become healthy in time")
}

// config check refuses a configuration without an account that has streams. If it reaches a server all the same, the other nodes
// keep the account and serve the streams that they lead. The cluster goes on and says what is wrong, and a restart with the
// account brings everything back, also the streams that this server led.
func TestAccountLostByOneNode(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	createStream(t, w.jetStream(2), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	w.waitForShop("three replicas", func(i bus.AppAccountInfo) bool { return len(i.Streams) == 1 && len(i.Streams[0].Nodes) == 3 })
	createStream(t, w.jetStream(2), jetstream.StreamConfig{Name: "PAYMENTS", Replicas: 3}, 2)
	moveLeader(t, w.jetStream(2), "ORDERS", "n2")
	moveLeader(t, w.jetStream(2), "PAYMENTS", "n1")
	w.waitForOutput(0, "config check --dir "+w.Etc(1))

	w.RenderAccounts()
	w.waitForOutput(2, "config check --dir "+w.Etc(1), "account shop cannot be removed while it has streams: shop/ORDERS")
	if r := w.CLI("cluster", "reload", "--yes"); r.Code != 1 || !strings.Contains(r.Stderr, "now lacks the account shop") {
		t.Fatalf("cluster reload: %+v", r)
	}
	w.waitForOutput(0, "account list", "account shop is missing on n1:")
	w.waitForOutput(0, "status", "its configuration lacks the account shop, which has streams")
	w.WantClusterWorks(t, "while a node lacks an account")
	wantMessages(t, w.jetStream(2), "ORDERS", 3)

	w.RenderAccounts("shop")
	w.waitForOutput(0, "cluster reload --node n1 --yes", "account shop was in use before n1 had it")
	w.Term(1)
	w.StartNode(1)
	w.WaitHealthy(time.Minute)
	w.waitForOutput(0, "cluster gate")
	createStream(t, w.jetStream(1), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 4)
	wantMessages(t, w.jetStream(1), "ORDERS", 4)
	wantMessages(t, w.jetStream(1), "PAYMENTS", 2)
}

// On one machine, one command adds an account and restarts nothing. Neither a command nor an edit removes one that has streams.
func TestLocalAccounts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	ctl := l.run
	processes := ctl(0, "local status")

	// The commands that account add suggests give only read-only access.
	const grantHint, tokenHint = "account grant shop USER --read-only", "token create NAME --account shop --read-only --expires never"
	ctl(0, "account add shop --disk 3GB", "added shop disk=3GB memory=128MB", grantHint, tokenHint)
	ctl(0, "credential create viewer")
	ctl(0, strings.Replace(grantHint, "USER", "viewer", 1))
	ctl(0, strings.Replace(tokenHint, "NAME", "dashboard", 1))
	for _, user := range []string{"viewer", "dashboard"} {
		ctl(0, "user show "+user, "read-only, private inbox _INBOX."+user)
	}

	ctl(0, "account add shop --memory 200MB", "account shop disk=3GB memory=200MB")
	ctl(2, "account add ci --streams 0", "--streams must be a number from 1")
	settings := filepath.Join(l.dir, "nats.conf")
	noError(t, os.WriteFile(settings, []byte("max_connections: 10000\n"), 0o600)) // otherwise it follows the accounts
	ctl(1, "account add ci --connections 4600 --yes", "they could lock out the rooms")
	noError(t, os.Remove(settings))
	if out := ctl(0, "account list", "0% of 3.0 GiB"); strings.Contains(out, "ci ") {
		t.Errorf("a refused account is there:\n%s", out)
	}
	ctl(0, "local up", "There was nothing to do")
	if now := ctl(0, "local status"); now != processes {
		t.Errorf("the processes were\n%s\nand are\n%s", processes, now)
	}

	js := l.connectShop()
	createStream(t, js, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage}, 1)
	ctl(1, "account remove shop --yes", "account shop cannot be removed while it has streams: shop/CACHE")

	inventory := filepath.Join(l.dir, "nodes.env")
	declared, err := os.ReadFile(inventory)
	noError(t, err)
	noError(t, os.WriteFile(inventory, regexp.MustCompile(`(?m)^ACCOUNT_.*\n`).ReplaceAll(declared, nil), 0o600))
	ctl(1, "local up", "shop/CACHE")
	ctl(1, "account add ci", "shop/CACHE")
	noError(t, os.WriteFile(inventory, declared, 0o600))

	machines := filepath.Join(t.TempDir(), "nodes.env")
	rows := "UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public\n"
	for i := 1; i <= 3; i++ {
		rows += fmt.Sprintf("NODE_%d=\"n%[1]d ssh=root@n%[1]d.invalid public=n%[1]d.invalid\"\n", i)
	}
	// Both refusals come before the first use of ssh, so these machines need not exist.
	noError(t, os.WriteFile(machines, []byte(rows), 0o600))
	ctl(1, "local grow --inventory "+machines, "lacks the account shop")
	noError(t, os.WriteFile(machines, []byte(rows+"ACCOUNT_1=shop ACCOUNTS_DISK_GB=1\n"), 0o600))
	ctl(1, "local grow --inventory "+machines, "one replica would not move with its node: shop/CACHE")

	noError(t, js.DeleteStream(t.Context(), "CACHE"))
	ctl(0, "account remove shop --yes", "removed account shop")
	ctl(1, "account add shop", "already stored for this name")
	ctl(0, "account add shop --keep-access")
	if now := ctl(0, "local status"); now != processes {
		t.Errorf("the processes were\n%s\nand are\n%s", processes, now)
	}
}

// A cluster from before application accounts gets an account after its conversion, and the services enforce its grants.
func TestAccountsAfterAnUpgrade(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	base := loginWorld{startWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release8), Long: true}), t}
	w := shopWorld{base, base.AddUser("program")}
	w.Convert()
	w.waitForOutput(0, "account list", "There is no account")

	w.SetAccounts("shop")
	w.waitForOutput(0, "account list", "shop")
	w.waitForOutput(0, "account grant shop program")
	createStream(t, w.jetStream(3), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 1)
	w.waitForOutput(0, "account revoke shop program --yes", "closed 1, servers 3/3")
}
