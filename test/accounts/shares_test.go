package accounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// A rollout adds each form of share to accounts that are in use, and ends it. In between, the shares are visible, and reach no
// further than the threat model says.
func TestSharesBetweenAccounts(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShareSite(t)
	s.createStreams(t)
	if !t.Run("rollout", s.addByRollout) {
		t.FailNow()
	}
	t.Run("visible", s.checkVisible)
	t.Run("responders", s.checkResponders)
	t.Run("revoke", s.checkRevoke)
	t.Run("only the named subjects", s.checkOnlyNamedSubjects)
	t.Run("only the calls of one consumer", s.checkOnlyOneConsumer)
	t.Run("reply subjects and headers", s.checkRepliesAndHeaders)
	t.Run("open: queue groups", s.showQueueGroups)
	t.Run("open: reply subjects of the exporter", s.showExportersReplySubjects)
	t.Run("open: headers for a stream", s.showRollup)
	t.Run("open: a push consumer of the importer", s.showImportersPushConsumer)
	t.Run("open: a push consumer of the exporter", s.showExportersPushConsumer)
	t.Run("open: reset and acks", s.showResetAndAcks)
	t.Run("removal", s.removeByRollout)
	t.Run("a new account", s.addWithNewAccount)
}

// rollout renders these shares, and runs cluster rollout.
func (s *shareSite) rollout(t *testing.T, shares []string, code int, args string, words ...string) {
	t.Helper()
	w := s.In(t)
	w.RenderShares(shares...)
	env, writeInventory := sshNodes(t, w)
	writeInventory()
	wantOutput(t, w.CLIEnvironment(env, nil, strings.Fields("cluster rollout "+args)...), code, words...)
}

func (s *shareSite) addByRollout(t *testing.T) {
	open := s.logins(t).loginEverywhere(keyInShop(s.bot))
	for _, c := range open {
		c.KeepAlive()
	}
	s.rollout(t, allShares(), 0, "reload", "JOBS of account shop is a work queue: the acks of account stats delete", "Nothing was changed")
	s.rollout(t, allShares(), 0, "reload --yes", fmt.Sprintf("%q works on all 3 nodes", serviceShare))
	team.WantOpen(t, open...)
	s.checkForms(t, 1, 2)
	s.checkForms(t, 3, 3)
	s.wantAudited(t, bus.AuditShareAdd, allShares()...)
}

func (s *shareSite) checkVisible(t *testing.T) {
	w := s.logins(t)
	w.waitForOutput(0, "audit list --account stats", bus.AuditShareAdd, jobsShare)
	for _, command := range []string{"account show shop", "account show stats", "acl explain bot"} {
		w.waitForOutput(0, command, "shop.events.>", "shop.prices.*", "ORDERS/pull", "JOBS of account shop is a work queue")
	}
	w.waitForOutput(0, "--direct account show stats", "shop.events.>")
	if r := w.CLI("account", "show", "stats"); strings.Count(r.Stderr, "WARNING") != 1 {
		t.Errorf("warnings beside that of the work queue: %s", r.Stderr)
	}
	outsider := w.AddUser("outsider")
	w.admin("account", "grant", "other", "outsider")
	for person, want := range map[*team.Person]int{s.bot: 2 * len(allShares()), outsider: 0} {
		eventually(t, "the shares that "+person.Name+" sees", func(ctx context.Context) error {
			list, err := w.SDK(t, person).AppAccounts(ctx, bus.AppAccountQuery{})
			seen := 0
			for _, a := range list.Accounts {
				seen += len(a.Shares)
			}
			if seen != want {
				return fmt.Errorf("%+v (%w)", list, err)
			}
			return err
		})
	}
}

func (s *shareSite) dialAs(t *testing.T, node int, p *team.Person, account string, more ...nats.Option) (nc *nats.Conn) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, "a login of "+p.Name, func() (err error) {
		nc, err = s.In(t).Dial(node, append(more, nats.Nkey(p.Key().NKey(), p.Sign), nats.Token("APP_"+account))...)
		return err
	})
	return nc
}

// checkResponders shows that acl explain warns of exactly those who cannot reply.
func (s *shareSite) checkResponders(t *testing.T) {
	for name, c := range map[string]struct {
		flags      string
		canRespond bool
	}{
		"inboxes":   {"--allow-subscribe prices.* --allow-publish _INBOX.>", false},
		"replies":   {"--allow-subscribe prices.* --allow-publish _R_.>", true},
		"preset":    {"--preset serve:prices", true},
		"private":   {"--preset serve:prices --private-inbox", true},
		"responses": {"--allow-subscribe prices.* --allow-responses 1/2m", true},
	} {
		t.Run(name, func(t *testing.T) {
			w := s.logins(t)
			denied := make(chan error, 100)
			respond(t, s.dialAs(t, 1, w.granted(name, strings.Fields(c.flags)...), "shop",
				nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { denied <- err })))
			if r := w.CLI("acl", "explain", name); r.Code != 0 || strings.Contains(r.Stderr, "cannot reply") == c.canRespond {
				t.Errorf("acl explain: %+v", r)
			}
			if c.canRespond {
				wantPrice(t, s.conn(t, 2, "stats"))
				return
			}
			w.waitForOutput(0, "account show shop", name+" receives the requests of account stats")
			noError(t, s.conn(t, 1, "stats").PublishRequest("shop.prices.apple", nats.NewInbox(), nil))
			select {
			case err := <-denied:
				if !errors.Is(err, nats.ErrPermissionViolation) {
					t.Error(err)
				}
			case <-time.After(patience):
				t.Error("its reply was not denied")
			}
		})
	}
}

// checkRevoke shows that a confirmed revoke ends a user's use of the shares, on either side, and nobody else's.
func (s *shareSite) checkRevoke(t *testing.T) {
	w := s.logins(t)
	for _, account := range []string{"shop", "stats"} {
		p := w.AddUser("leaves-" + account)
		w.admin("account", "grant", account, p.Name)
		login := keyOf(p, map[string]any{"auth_token": "APP_" + account})
		var conns []*wire.Conn
		for _, c := range w.loginEverywhere(login) {
			c.KeepAlive()
			conns = append(conns, c)
		}
		program := s.dialAs(t, 2, p, account, nats.NoReconnect())
		var events *nats.Subscription
		if account == "shop" {
			respond(t, program)
			wantPrice(t, s.conn(t, 1, "stats"))
		} else {
			events = subscribe(t, program, "shop.events.>")
		}
		s.want(t, 0, []string{"account", "revoke", account, p.Name, "--yes"})
		team.WantClosed(t, conns...)
		w.wantRefused("the revoked user", login)
		if account == "shop" {
			if m, err := s.conn(t, 2, "stats").Request("shop.prices.apple", nil, time.Second); err == nil {
				t.Errorf("a revoked responder says %q", m.Data)
			}
			continue
		}
		s.checkForms(t, 1, 2)
		if m, err := events.NextMsg(time.Second); err == nil {
			t.Errorf("a revoked subscriber gets %s", m.Subject)
		}
	}
}

func (s *shareSite) removeByRollout(t *testing.T) {
	shop, stats := s.enter(t, 1, "shop"), s.conn(t, 2, "stats")
	respond(t, shop.Conn())
	s.pullOrders(t, stats)
	inbox := nats.NewInbox()
	openPull := subscribe(t, stats, inbox)
	noError(t, stats.PublishRequest(shopAPI+".CONSUMER.MSG.NEXT.ORDERS.pull", inbox, []byte(`{"batch":100}`)))

	s.rollout(t, nil, 0, "reload --from n2 --yes", fmt.Sprintf("%q is missing on n2 and n3, and works on the other nodes", subjectsShare))
	s.logins(t).waitForOutput(0, "account show stats", "is missing on n2 and n3")
	s.wantAudited(t, bus.AuditShareRemove)
	s.rollout(t, nil, 0, "reload --yes", fmt.Sprintf("%q has ended on all 3 nodes", subjectsShare), "nats consumer rm ORDERS pull")
	s.wantAudited(t, bus.AuditShareRemove, allShares()...)
	s.wantAudited(t, bus.AuditShareAdd, allShares()...)

	events := subscribe(t, stats, "shop.events.>")
	for _, i := range s.Nodes() {
		noError(t, s.conn(t, i, "shop").Publish("events.stored", []byte("too late")))
		for _, subject := range []string{"shop.prices.apple", shopAPI + ".CONSUMER.INFO.ORDERS.pull"} {
			if _, err := s.conn(t, i, "stats").Request(subject, nil, patience); !errors.Is(err, nats.ErrNoResponders) {
				t.Errorf("%s on n%d: %v", subject, i, err)
			}
		}
	}
	s.publishOrders(t, shop, 1)
	if m := nextMessage(t, openPull); string(m.Data) != fmt.Sprint(s.orders) {
		t.Errorf("the threat model says that an open pull goes on, and it gets %+v", m)
	}
	importer := s.enter(t, 3, "stats")
	cluster.Hold(t, 3*time.Second, "nothing more to cross", func() error {
		if count, _, _ := events.Pending(); count > 0 {
			return errors.New("a subscriber gets a message")
		}
		wantMessages(t, importer, "COPY", uint64(s.orders-1))
		seen, err := importer.Stream(t.Context(), "SEEN")
		noError(t, err)
		if last, err := seen.GetLastMsgForSubject(t.Context(), "shop.events.stored"); err != nil || string(last.Data) == "too late" {
			return fmt.Errorf("a stream stores a message (%w)", err)
		}
		return nil
	})
	stats.Close()

	s.rollout(t, allShares(), 0, "reload --yes")
	s.checkForms(t, 2, 3)
}

// addWithNewAccount shows that a reload of only some nodes refuses an account together with its share, and that restarts lose nothing.
func (s *shareSite) addWithNewAccount(t *testing.T) {
	w := s.In(t)
	stats := s.enter(t, 1, "stats")
	createStream(t, stats, jetstream.StreamConfig{Name: "LATE", Subjects: []string{"late.>", "later.>"}, Replicas: 3, NoAck: true}, 0)
	sendFromEachNode := func(account string, total uint64) {
		mustRun(t, w, "account", "grant", account, "bot")
		for _, i := range s.Nodes() {
			nc := s.conn(t, i, account)
			noError(t, nc.Publish(account+".x", nil))
			noError(t, nc.Flush())
		}
		wantMessages(t, s.enter(t, 1, "stats"), "LATE", total)
	}
	shares := append(allShares(), "from=late to=stats subjects=late.>")
	w.RenderAccounts(append(slices.Clone(w.Accounts), "late")...)
	s.rollout(t, shares, 0, "reload", "The rollout adds the share") // test/fleet/rollouts.sh carries out this plan
	s.rollout(t, shares, 1, "reload --from n2 --yes", "not every server has the account late", "without its SHARE rows first")
	s.want(t, 1, []string{"account", "show", "late"}, "there is no account late")
	s.rollout(t, allShares(), 0, "reload --yes")
	s.rollout(t, shares, 0, "reload --yes")
	sendFromEachNode("late", 3)

	w.RenderAccounts(append(slices.Clone(w.Accounts), "later")...)
	w.RenderShares(append(shares, "from=later to=stats subjects=later.>")...)
	s.want(t, 1, []string{"cluster", "reload", "--yes"}, "not every server has the account later", "restart all nodes", "not reloaded: n2, n3")
	for _, i := range s.Nodes() {
		s.restart(t, i)
	}
	checkSubjects(t, s.conn(t, 3, "shop"), s.enter(t, 3, "stats")) // the streams have leaders again
	wantMessages(t, s.enter(t, 3, "stats"), "LATE", 3)
	sendFromEachNode("later", 6)
}

func (s *shareSite) restart(t *testing.T, node int) {
	t.Helper()
	c := s.In(t)
	c.Term(node, cluster.Membership, cluster.Authcallout)
	c.Term(node, cluster.NATS)
	c.StartNode(node)
	c.WaitHealthy(2 * time.Minute)
}

// Each form of share works through a rolling restart, a dead node, and the loss of all disks. No stored message is lost or doubled.
func TestSharesSurviveFailures(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShareSite(t, allShares()...)
	s.createStreams(t)
	s.checkForms(t, 1, 2)
	s.wantAudited(t, bus.AuditShareAdd, allShares()...)

	t.Log("a rolling restart")
	for _, i := range s.Nodes() {
		s.publishOrders(t, s.enter(t, i%3+1, "shop"), 20) // on their way when the node stops
		s.restart(t, i)
		s.checkForms(t, i, i%3+1)
	}

	t.Log("a dead node")
	orders, err := s.enter(t, 1, "shop").Stream(t.Context(), "ORDERS")
	noError(t, err)
	dead := nodeOfStream(t, orders)
	s.Kill(dead)
	s.checkForms(t, dead%3+1, (dead+1)%3+1)
	s.StartNode(dead)
	s.WaitHealthy(2 * time.Minute)
	s.checkForms(t, dead, dead)
	s.wantAudited(t, bus.AuditShareAdd, allShares()...)
	s.wantAudited(t, bus.AuditShareRemove)

	t.Log("a backup and a restore")
	s.want(t, 0, s.create("site.backup"))
	listed := s.want(t, 0, s.read("verify", "site.backup", s.opsSigner(t)...)).Stdout
	if strings.Index(listed, "account stats: stream COPY") > strings.Index(listed, "account shop: stream ORDERS") {
		t.Errorf("a mirror could be ahead of its origin, which is copied first:\n%s", listed)
	}
	s.RenderShares(allShares()[1:]...)
	s.loseAllDisks(t)
	r := s.want(t, 0, s.restore("site.backup", s.opsSigner(t)...), fmt.Sprintf("lacks a share that it had at the backup: %q", subjectsShare),
		"If you removed this one on purpose")
	if strings.Count(r.Stderr, "lacks a share") != 1 {
		t.Errorf("the restore misses shares that are there: %s", r.Stderr)
	}
	s.RenderShares(allShares()...)
	for _, i := range s.Nodes() {
		s.ReloadServer(i)
	}
	s.checkForms(t, 1, 2)
	s.checkForms(t, 3, 1)
	s.wantAudited(t, bus.AuditShareAdd, allShares()...)
}

func (s *shareSite) opsSigner(t *testing.T) []string {
	return []string{"--signer", team.PublicKey(t, s.Seed("ops"))}
}

// On one machine, one command adds or ends a share, and an account is removed only without its shares.
func TestSharesOnOneMachine(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	ctl := l.run
	const share = "shop stats --subjects events.> "
	ctl(0, "account add shop")
	ctl(1, "share add "+share, "there is no account stats", "unibusctl account add stats")
	ctl(0, "account add stats")
	ctl(2, "share add shop stats --subjects >", "could reach inboxes")
	ctl(2, "share add shop stats", "say what is shared")
	ctl(0, "share add "+share+"--as shop.>", "shared from=shop to=stats subjects=events.> as=shop.>")
	ctl(0, "share add "+share+"--as shop.>", "shared already")
	ctl(1, "share add shop stats --service shop.x", "overlaps")

	// What nats-server cannot load is not saved, or the next start would stop every node.
	localConf := filepath.Join(l.dir, "n1", "etc", "nats", "conf.d", "local.conf")
	rendered, err := os.ReadFile(localConf)
	noError(t, errors.Join(err, os.WriteFile(localConf, []byte("no_such_setting: 1\n"), 0o600)))
	ctl(1, "share add shop stats --subjects unsaved.>", "nats-server refuses", "no_such_setting")
	noError(t, os.WriteFile(localConf, rendered, 0o600))
	ctl(1, "share remove shop stats --subjects unsaved.> --yes", "there is no share")

	shop := l.connectShop()
	ctl(0, "account grant stats admin")
	token := strings.TrimSpace(ctl(0, "token create --account stats"))
	stats, err := nats.Connect(shop.Conn().ConnectedUrl(), nats.Token(token), nats.RootCAs(filepath.Join(l.dir, "pki", "client-ca.crt")))
	noError(t, err)
	defer stats.Close()
	events := subscribe(t, stats, "shop.>")
	noError(t, shop.Conn().Publish("events.paid", nil))
	if m := nextMessage(t, events); m.Subject != "shop.paid" {
		t.Errorf("it arrives on %s", m.Subject)
	}
	createStream(t, shop, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.InterestPolicy}, 0)
	ctl(0, "share add shop stats --consumer JOBS/a", "has interest retention: the acks of account stats delete", "_SHARE.shop.JOBS.a")
	ctl(0, "share add shop stats --consumer TYPO/a", "no server reports a stream TYPO")
	ctl(0, "local up")
	ctl(1, "account remove stats --yes", "while it has the share", "unibusctl share remove shop stats --consumer JOBS/a")
	ctl(0, "share remove shop stats --consumer JOBS/a --yes", "ended on all nodes", "nats consumer rm JOBS a")
	ctl(0, "share remove "+share+"--yes", "ended on all nodes")
	ctl(1, "share remove "+share+"--yes", "there is no share")
	noError(t, shop.Conn().Publish("events.paid", nil))
	noError(t, shop.Conn().Flush())
	noError(t, stats.Publish("shop.own", nil))
	if m := nextMessage(t, events); m.Subject != "shop.own" || stats.Reconnects > 0 {
		t.Errorf("after the removal it gets %s, with %d reconnects", m.Subject, stats.Reconnects)
	}

	// An interrupted removal has changed only the inventory.
	ctl(0, "share add "+share)
	inventory := filepath.Join(l.dir, "nodes.env")
	editInventory := func(edit func(string) string) {
		text, err := os.ReadFile(inventory)
		noError(t, errors.Join(err, os.WriteFile(inventory, []byte(edit(string(text))), 0o600)))
	}
	editInventory(func(text string) string { return regexp.MustCompile(`SHARE_.*events.*`).ReplaceAllString(text, "") })
	ctl(0, "share remove "+share+"--yes", "ended on all nodes")
	if shown := ctl(0, "account show stats"); strings.Contains(shown, "events") {
		t.Errorf("the servers still have the share:\n%s", shown)
	}
	editInventory(func(text string) string {
		withSpace := strings.NewReplacer("DISK_GB=2", "DISK_GB=3", "MEMORY_MB=256", "MEMORY_MB=288").Replace(text)
		return withSpace + "ACCOUNT_9=late SHARE_9='from=late to=stats subjects=late.>'\n"
	})
	ctl(2, "account add shop", "add account late", "needs --yes")
	ctl(0, "account add shop --yes") // which loads the account first, and then its share
	ctl(0, "account show stats", "late.>")

	stats.Close()
	shop.Conn().Close()
	ctl(0, "local down")
	ctl(0, "share remove shop stats --consumer TYPO/a --yes")
	ctl(0, "share add shop stats --service prices.*")
	ctl(0, "local up")
	if shown := ctl(0, "account show stats", "prices.*", "late.>"); strings.Contains(shown, "TYPO") {
		t.Errorf("an ended share is back:\n%s", shown)
	}
}
