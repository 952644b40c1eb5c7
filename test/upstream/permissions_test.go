package upstream

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/test/cluster"
	"unibus.internal/test/patterns"
	"unibus.internal/test/tier"
)

// startWithUsers starts a server whose account BUS also has the users u0, u1, ... with these permissions.
func startWithUsers(t *testing.T, users ...bus.SubjectPermissions) *servers {
	t.Helper()
	direction := func(p bus.SubjectPatterns) (text string) {
		for key, list := range map[string][]string{"allow": p.Allow, "deny": p.Deny} {
			if len(list) > 0 {
				text += fmt.Sprintf(`%s: ["%s"], `, key, strings.Join(list, `", "`))
			}
		}
		return text
	}
	const first = "{ user: bus, password: bus }"
	entries := []string{first}
	for i, p := range users {
		responses := ""
		if !p.Responses.IsZero() {
			responses = fmt.Sprintf(`, allow_responses: { max: %d, expires: "%s" }`, p.Responses.Max, p.Responses.TTL())
		}
		entries = append(entries, fmt.Sprintf("{ user: u%d, password: u%[1]d, permissions: { publish: { %s }, subscribe: { %s }%s } }",
			i, direction(p.Publish), direction(p.Subscribe), responses))
	}
	s := start(t, 1, "")
	s.reloadWith(t, 0, strings.Replace(s.configText(t, 0), first, strings.Join(entries, "\n"), 1))
	return s
}

// With the permissions of a credential, the server publishes and delivers exactly what natsperm.DecideIn says, and all
// that the grant names. Otherwise acl can-i and the tests of access files are wrong.
func TestServerDoesWhatDecideSays(t *testing.T) {
	t.Parallel()
	count := 200
	if cluster.Full {
		count = 3000
	}
	random := patterns.NewRandom(tier.Seed(t))
	var rights []bus.AccountRights
	var permissions []bus.SubjectPermissions
	for i := range count {
		rights = append(rights, random.Rights().For("b"))
		permissions = append(permissions, natsperm.ForCredential(rights[i]))
	}
	s := startWithUsers(t, permissions...)
	c := patterns.Comparison{Full: s.connect(t, 0, "bus", nats.SyncQueueLen(1024))}
	account := bus.AppAccountInfo{StrictWildcards: patterns.HasStrictWildcards(c.Full)}
	for i := 0; i < count && !t.Failed(); i++ {
		connect := func(options ...nats.Option) *nats.Conn { return s.connect(t, 0, fmt.Sprint("u", i), options...) }
		decide := func(use bus.SubjectUse) bus.SubjectDecision { return natsperm.DecideIn(permissions[i], account, use) }
		c.Compare(t, patterns.User{Rights: rights[i], Connect: connect, Decide: decide}, random.Uses(rights[i], 12, 24))
	}
	c.WantEveryKind(t)
}

// listen subscribes as a user. The function returns the subjects that have arrived, once the server has sent all that it has.
func (s *servers) listen(t *testing.T, user, filter string) (received func() []string) {
	t.Helper()
	nc := s.connect(t, 0, user)
	arrived := make(chan *nats.Msg, 256)
	_, err := nc.ChanSubscribe(filter, arrived)
	if err := errors.Join(err, nc.Flush(), nc.LastError()); err != nil {
		t.Fatal(err)
	}
	var subjects []string
	return func() []string {
		if err := nc.Flush(); err != nil {
			t.Fatal(err)
		}
		for len(arrived) > 0 {
			subjects = append(subjects, (<-arrived).Subject)
		}
		return subjects
	}
}

// The server checks a deny against the stored subject of what a consumer delivers, and not against the subject that it delivers to.
// So replicas are compared outside _INBOX (protocol.CheckInboxPrefix), and the guide to accounts says what subscribe-only still reads.
func TestDeniesApplyToStoredSubjects(t *testing.T) {
	t.Parallel()
	inboxes := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{"_INBOX.>"}}}
	s := startWithUsers(t, natsperm.ForCredential(inboxes), natsperm.ForCredential(bus.AccountRights{Mode: bus.AccountSubscribeOnly}))
	nc := s.connect(t, 0, "bus")
	js, _ := jetstream.New(nc)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"orders.>", "$KV.b.>"}})
	_, err1 := js.Publish(t.Context(), "$KV.b.key", nil)
	_, err2 := js.Publish(t.Context(), "orders.new", nil)
	if err := errors.Join(err, err1, err2); err != nil {
		t.Fatal(err)
	}
	inInboxes, inAll := s.listen(t, "u0", "_INBOX.>"), s.listen(t, "u1", ">")
	deliver := func(to string) {
		sub, err := nc.SubscribeSync(to)
		_, err1 := stream.CreatePushConsumer(t.Context(), jetstream.ConsumerConfig{DeliverSubject: to})
		_, err2 := sub.NextMsg(cluster.Patience)
		_, err3 := sub.NextMsg(cluster.Patience)
		_, err4 := js.Publish(t.Context(), "orders.new", nil) // the stream responds after it has sent the others to everybody
		if err := errors.Join(err, err1, err2, err3, err4); err != nil {
			t.Fatal(err)
		}
	}
	deliver(protocol.CheckInboxPrefix + ".x")
	if got := inInboxes(); slices.Contains(got, "$KV.b.key") {
		t.Errorf("a subscription to _INBOX.> receives what is delivered outside it: %q", got)
	}
	isNoOrder := func(subject string) bool { return subject != "orders.new" }
	if got := slices.DeleteFunc(slices.Clone(inAll()), isNoOrder); len(got) < 2 || slices.Contains(inAll(), "$KV.b.key") {
		t.Errorf("subscribe-only receives %q, want the stored order beside the new one, and no key", inAll())
	}
	deliver(natsperm.BackupInboxPrefix + ".x")
	if got := inInboxes(); !slices.Contains(got, "$KV.b.key") {
		t.Errorf("a deny of the deliver subject keeps stored messages back now, and the guide to accounts is outdated: %q", got)
	}
}

// No permission applies to a reply subject, and subscribe-only reads the responses to an inbox outside _INBOX. The guide to accounts
// and the threat model say so.
func TestReplySubjectsEscapePermissions(t *testing.T) {
	t.Parallel()
	publisher := bus.AccountRights{
		Mode:    bus.AccountPatterns,
		Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}, Deny: []string{"$KV.>"}}, Subscribe: bus.SubjectPatterns{Deny: []string{">"}},
	}
	s := startWithUsers(t, natsperm.ForCredential(publisher), natsperm.ForCredential(bus.AccountRights{Mode: bus.AccountSubscribeOnly}))
	js, _ := jetstream.New(s.connect(t, 0, "bus", nats.CustomInboxPrefix("private")))
	_, err1 := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	bucket, err2 := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"})
	if err := errors.Join(err1, err2, s.connect(t, 0, "u0").PublishRequest("orders.new", "$KV.b.price", nil)); err != nil {
		t.Fatal(err)
	}
	received := s.listen(t, "u1", "private.>")
	cluster.WaitFor(t, cluster.Patience, "the acknowledgement of the order in the bucket", func() error {
		entry, err := bucket.Get(t.Context(), "price")
		if err == nil && !strings.Contains(string(entry.Value()), `"stream":"ORDERS"`) {
			err = fmt.Errorf("the key has %q", entry.Value())
		}
		if err == nil && len(received()) == 0 {
			err = errors.New("subscribe-only has not seen the response")
		}
		return err
	})
}
