package accounts

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/patterns"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// What unibusctl says about patterns is what the servers do with the credentials of the auth service.
func TestPatterns(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	w := loginWorld{s.World, t}
	t.Run("a final star", func(t *testing.T) { w.in(t).testFinalStar() })
	t.Run("warnings", func(t *testing.T) { w.in(t).testLeakWarnings() })
	t.Run("can-i in an account", func(t *testing.T) { w.in(t).testCanIInAccount(s.bot) })
	t.Run("can-i in a room", func(t *testing.T) { w.in(t).testCanIInRoom() })
	t.Run("own traffic", func(t *testing.T) { w.in(t).testOwnTraffic(s) })
}

// patternsNode has all connections of these tests, so that a flush proves that a message has not come.
const patternsNode = 1

func (w loginWorld) enterShop(p *team.Person, options ...nats.Option) (nc *nats.Conn) {
	w.t.Helper()
	options = append(options, nats.Nkey(p.Key().NKey(), p.Sign), nats.Token("APP_shop"))
	cluster.WaitReady(w.t, patience, "a login of "+p.Name, func() (err error) {
		nc, err = w.Dial(patternsNode, options...)
		return err
	})
	return nc
}

// listen subscribes as p in shop. The function reports whether a subject with a prefix has arrived.
func (w loginWorld) listen(p *team.Person, filters ...string) (hasReceived func(prefix string) bool) {
	w.t.Helper()
	nc := w.enterShop(p, nats.NoReconnect())
	arrived := make(chan *nats.Msg, 1<<14)
	for _, filter := range filters {
		_, err := nc.ChanSubscribe(filter, arrived)
		noError(w.t, errors.Join(err, nc.Flush(), nc.LastError()))
	}
	var subjects []string
	return func(prefix string) bool {
		noError(w.t, errors.Join(nc.Flush(), nc.LastError()))
		for len(arrived) > 0 {
			subjects = append(subjects, (<-arrived).Subject)
		}
		return slices.ContainsFunc(subjects, func(subject string) bool { return strings.HasPrefix(subject, prefix) })
	}
}

// receivedBy returns the subjects that have reached c.
func (w loginWorld) receivedBy(c *wire.Conn) (subjects []string) {
	w.t.Helper()
	noError(w.t, c.Flush())
	for _, m := range c.Messages {
		subjects = append(subjects, m.Subject)
	}
	return subjects
}

func (w loginWorld) canI(args ...string) (d bus.SubjectDecision) {
	w.t.Helper()
	r := w.as(w.Admin, slices.Concat([]string{"acl", "can-i", "--json"}, args)...)
	decode(w.t, r.Stdout, &d)
	if (r.Code == 0) != d.Allowed {
		w.t.Errorf("can-i %q: %+v", args, r)
	}
	return d
}

func (w loginWorld) testFinalStar() {
	sender := w.login(patternsNode, keyInShop(w.granted("sender")))
	for name, c := range map[string]struct{ pattern, named string }{"orders": {"orders.*", "orders.new"}, "star": {"*", "orders"}} {
		conn := w.login(patternsNode, keyInShop(w.granted(name, "--allow-subscribe", c.pattern, "--deny-publish", ">")))
		wide := strings.TrimSuffix(c.pattern, "*") + ">"
		_ = conn.Sub(wide, "", "1") // a newer server refuses it
		noError(w.t, conn.Sub(c.pattern, "", "2"))
		for _, subject := range []string{"orders.eu.card", "orders.new", "orders"} {
			noError(w.t, sender.Pub(subject, "", "x"))
		}
		if got := slices.Compact(w.receivedBy(conn)); !slices.Equal(got, []string{c.named}) {
			w.t.Errorf("the pattern %s delivers more than it names: %q", c.pattern, got)
		}
	}
	wantOutput(w.t, w.as(w.Admin, "acl", "explain", "orders"), 0, "not subscribe", "orders.*.>")
	wantOutput(w.t, w.as(w.Admin, "account", "show", "shop"), 0, "deny publish >, allow subscribe orders.*")
}

func (w loginWorld) testLeakWarnings() {
	const warning = "the pattern orders.* also lets a subscription to orders.> receive orders.*.*"
	leaking := []string{"--full", "--allow-subscribe", "orders.*", "--allow-subscribe", "orders.*.created"}
	leaky := w.AddUser("leaky")
	for _, command := range []string{"account grant shop leaky", "credential create m --account shop", "invite create --uses 2 --handles h-* --account shop"} {
		wantOutput(w.t, w.as(w.Admin, append(strings.Fields(command), leaking...)...), 0, warning)
	}

	file := filepath.Join(w.t.TempDir(), "access.yaml")
	apply := func(tests string) cluster.Result {
		const grant = "version: 3\naccounts: {shop: {users: {leaky: {subscribe: {allow: [orders.*.created, orders.*]}}}}}\n"
		noError(w.t, os.WriteFile(file, []byte(grant+"tests: {leaky: "+tests+"}"), 0o600))
		return w.as(w.Admin, "apply", file, "--check")
	}
	wantOutput(w.t, apply("[can subscribe orders.new in shop, cannot subscribe orders.eu.card.number in shop]"), 0, warning)
	canSubscribe := func(subject string) cluster.Result {
		return w.as(w.Admin, "acl", "can-i", "leaky", "subscribe", subject, "--account", "shop")
	}
	if patterns.HasStrictWildcards(w.enterShop(leaky, nats.NoReconnect())) {
		wantOutput(w.t, canSubscribe("orders.>"), 1, "no: ")
		wantOutput(w.t, apply("can subscribe orders.> in shop"), 1, "the server refuses it")
		wantOutput(w.t, apply("cannot subscribe orders.eu.card in shop"), 0)
	} else {
		wantOutput(w.t, canSubscribe("orders.>"), 0, "2.15.4 and later refuse")
		wantOutput(w.t, canSubscribe("orders.eu.card"), 1, "but a subscription to orders.> receives such messages")
		wantOutput(w.t, apply("cannot subscribe orders.eu.card in shop"), 1, "fails", "a subscription to orders.> receives")
	}
	wantOutput(w.t, apply("cannot subscribe orders.new in shpo"), 1, "does not exist")

	if r := w.as(w.Admin, "account", "grant", "shop", "leaky", "--deny-subscribe", "orders.*.*"); r.Code != 0 || strings.Contains(r.Stderr, "WARNING") {
		w.t.Errorf("a grant that does not leak: %+v", r)
	}
}

func (w loginWorld) testCanIInAccount(full *team.Person) {
	count := 25
	if cluster.Full {
		count = 100
	}
	random := patterns.NewRandom(tier.Seed(w.t))
	c := patterns.Comparison{Full: w.enterShop(full)}
	// The first rights and uses have the rare kinds of answers, whatever the seed.
	rights := bus.AccountRights{
		Mode:    bus.AccountPatterns,
		Publish: bus.SubjectPatterns{Allow: []string{"a.*"}}, Subscribe: bus.SubjectPatterns{Allow: []string{"a.*", "a.*.b", "b q"}, Deny: []string{"a.b"}},
		Responses: bus.NewResponses(0, 0),
	}
	uses := []bus.SubjectUse{
		{Subject: "a.a.a"},
		{Subject: "a.*"},
		{Subject: "b"},
		{Subject: "b", Queue: "v.1"},
		{Publish: true, Subject: "a.a"},
		{Publish: true, Subject: "b"},
		{Publish: true, Subject: "$NRG.a"},
	}
	for i := 0; i < count && !w.t.Failed(); i++ {
		p := w.granted(fmt.Sprint("random-", i), rightsAsFlags(rights)...)
		c.Compare(w.t, patterns.User{
			Rights:  rights.For(bus.Handle(p.Name)),
			Connect: func(options ...nats.Option) *nats.Conn { return w.enterShop(p, options...) },
			Decide: func(use bus.SubjectUse) bus.SubjectDecision {
				args := []string{"--account", "shop", p.Name, map[bool]string{true: "publish", false: "subscribe"}[use.Publish], use.Subject}
				if use.Queue != "" {
					args = append(args, "--queue", use.Queue)
				}
				return w.canI(args...)
			},
		}, uses)
		rights = random.Rights()
		uses = random.Uses(rights.For(bus.Handle(fmt.Sprint("random-", i+1))), 6, 3)
	}
	c.WantEveryKind(w.t)
}

func rightsAsFlags(r bus.AccountRights) (flags []string) {
	if r.Mode == bus.AccountFull {
		return []string{"--full"}
	}
	if r.Mode == bus.AccountSubscribeOnly {
		return []string{"--full", "--subscribe-only", "--allow-subscribe", bus.AnyQueueGroup}
	}
	r = r.WithSharedAccessNamed()
	flags = []string{"--full"}
	for flag, list := range map[string][]string{
		"--allow-publish": r.Publish.Allow, "--deny-publish": r.Publish.Deny,
		"--allow-subscribe": r.Subscribe.Allow, "--deny-subscribe": r.Subscribe.Deny,
	} {
		for _, pattern := range list {
			flags = append(flags, flag, pattern)
		}
	}
	for _, preset := range r.Presets {
		flags = append(flags, "--preset", string(preset))
	}
	if !r.Responses.IsZero() {
		flags = append(flags, "--allow-responses", r.Responses.Text())
	}
	if r.Inbox != "" {
		flags = append(flags, "--private-inbox")
	}
	return flags
}

func (w loginWorld) testCanIInRoom() {
	random := patterns.NewRandom(tier.Seed(w.t))
	topicPattern := func() string {
		for {
			if pattern := random.Pattern(); !strings.HasSuffix(pattern, "*") && !strings.ContainsAny(pattern, "$_") {
				return pattern
			}
		}
	}
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	for i := range 3 {
		p := w.AddUser(fmt.Sprint("member-", i))
		topics := bus.AccountRights{
			Mode:    bus.AccountPatterns,
			Publish: bus.SubjectPatterns{Allow: []string{topicPattern()}}, Subscribe: bus.SubjectPatterns{Allow: []string{topicPattern(), topicPattern()}},
		}
		w.admin("room", "add", "ops", p.Name, "--role", "writer", "--publish", topics.Publish.Allow[0],
			"--subscribe", topics.Subscribe.Allow[0], "--subscribe", topics.Subscribe.Allow[1])
		conn := w.login(patternsNode, keyOf(p, nil))
		compare := func(err error, args ...string) {
			if err != nil && !errors.Is(err, wire.ErrDenied) {
				w.t.Fatal(err)
			}
			if d := w.canI(append([]string{p.Name}, args...)...); d.Allowed != (err == nil) {
				w.t.Errorf("%+v: can-i %q says %t, and the server %v", topics, args, d.Allowed, err)
			}
		}
		key := p.Key().NKey()
		for n, use := range random.Uses(topics, 5, 3) {
			if use.Publish {
				err := conn.Pub("room.ops."+key+"."+use.Subject, "", "x")
				compare(err, "publish", "ops", use.Subject)
				compare(err, "publish", "room.ops."+key+"."+use.Subject)
				other := []string{"js." + key, "reply." + key, "reply.ops", "asked.ops." + key, "feed.ops." + key, "$JS.FC"}[random.IntN(6)]
				compare(conn.Pub(other+"."+use.Subject, "", "x"), "publish", other+"."+use.Subject)
				continue
			}
			err := conn.Sub("room.ops.*."+use.Subject, "", fmt.Sprint(n))
			compare(err, "subscribe", "ops", use.Subject)
			other := []string{"room.ops.*", "room.ops", "ask.ops.*", "feed.ops.*", "$SRV"}[random.IntN(5)] + "." + use.Subject
			compare(conn.Sub(other, "", fmt.Sprint("other", n)), "subscribe", other)
		}
	}
}

// A user with a full grant who listens sees a bucket's contents during a backup, a comparison of replicas and a
// restore. No user with a limited grant does.
func (w loginWorld) testOwnTraffic(s *backupSite) {
	t := w.t
	js := s.enter(t, patternsNode, "shop")
	bucket, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "secret", Replicas: 3})
	noError(t, err)
	_, err = bucket.PutString(t.Context(), "key", confidential)
	noError(t, err)

	full := w.listen(s.bot, ">")
	limited := map[string]func(string) bool{
		"with an inbox":       w.listen(w.granted("inbox", "--allow-publish", "orders.>", "--allow-subscribe", "_INBOX.>"), "_INBOX.>"),
		"with subscribe-only": w.listen(w.granted("watcher", "--subscribe-only"), ">"),
		"limited in sending":  w.listen(w.granted("clerk", "--full", "--allow-publish", "orders.>"), "_INBOX.>", "$JS.SNAPSHOT.>"),
	}
	s.want(t, 0, s.create("own.backup"))
	cluster.WaitFor(t, cluster.Patience, "a comparison of the messages", func() error {
		if c := w.checkDeep().of("KV_secret"); c.Compared != "messages" {
			return fmt.Errorf("%+v", c)
		}
		return nil
	})
	noError(t, js.DeleteKeyValue(t.Context(), "secret"))
	s.want(t, 0, s.restoreStream("own.backup", "KV_secret"))
	noError(t, js.Conn().Publish("_INBOX.program.1", nil))
	noError(t, js.Conn().Flush())

	for _, prefix := range []string{"_INBOX.unibus-backup.", "$KV.secret.", "$JS.SNAPSHOT.RESTORE."} {
		if !full(prefix) {
			t.Errorf("nothing was sent on %s, so the test shows nothing", prefix)
		}
		for name, hasReceived := range limited {
			if hasReceived(prefix) {
				t.Errorf("a user %s reads the traffic of unibus on %s", name, prefix)
			}
		}
	}
	if !limited["with an inbox"]("_INBOX.program.") {
		t.Error("a subscription to _INBOX.> gets no response of a program")
	}
}
