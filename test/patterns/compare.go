package patterns

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"golang.org/x/mod/semver"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
)

// Comparison compares answers with one account of one server.
type Comparison struct {
	Full *nats.Conn // may do everything

	// Counts says how often each kind of answer was compared.
	Counts map[string]int
}

// User is a user of that account, with what unibus says about them.
type User struct {
	Rights  bus.AccountRights
	Connect func(...nats.Option) *nats.Conn // to the server of Comparison.Full
	Decide  func(bus.SubjectUse) bus.SubjectDecision
}

// Compare tries each use, and fails the test unless the server does what u.Decide says.
func (c *Comparison) Compare(t testing.TB, u User, uses []bus.SubjectUse) {
	t.Helper()
	if c.Counts == nil {
		c.Counts = map[string]int{}
	}
	var messages []string
	var subscriptions []bus.SubjectUse
	for _, use := range uses {
		if use.Publish {
			messages = append(messages, use.Subject)
		} else {
			subscriptions = append(subscriptions, use)
		}
	}
	c.compareMessages(t, u, messages)
	c.compareSubscriptions(t, u, subscriptions)
}

// WantEveryKind fails the test unless the random cases had each kind of answer.
func (c *Comparison) WantEveryKind(t testing.TB) {
	t.Helper()
	t.Logf("compared with nats-server %s: %v", c.Full.ConnectedServerVersion(), c.Counts)
	for _, kind := range []string{
		"published", "not published", "accepted", "refused", "left out", "unnamed", "through", "newer differ",
		"response", "no response", "in a queue", "not in a queue", "through a queue",
	} {
		isImpossible := HasStrictWildcards(c.Full) && (kind == "unnamed" || kind == "newer differ")
		if (c.Counts[kind] == 0) != isImpossible {
			t.Errorf("%d answers were of the kind %q", c.Counts[kind], kind)
		}
	}
}

func (c *Comparison) count(kind string, is bool) {
	if is {
		c.Counts[kind]++
	}
}

func (c *Comparison) compareMessages(t testing.TB, u User, messages []string) {
	t.Helper()
	all, err := c.Full.SubscribeSync(">")
	must(t, errors.Join(err, c.Full.Flush()))
	nc := connect(u)
	defer nc.Close()
	for _, subject := range messages {
		must(t, nc.Publish(subject, []byte(payload)))
	}
	must(t, errors.Join(nc.Flush(), c.Full.Flush()))
	received := drain(t, all)
	responded, isAsked := c.respond(t, u, nc, messages)
	must(t, all.Unsubscribe())
	for _, subject := range messages {
		d := u.Decide(bus.SubjectUse{Publish: true, Subject: subject})
		c.count("published", d.Allowed)
		c.count("not published", !d.Allowed)
		if d.Allowed != received[subject] {
			t.Errorf("%s: publish %s: unibus says %t, and the server %t", u.Rights, subject, d.Allowed, received[subject])
		}
		c.count("response", isAsked && d.AsResponse)
		c.count("no response", isAsked && !d.Allowed && !d.AsResponse)
		if isAsked && !d.Allowed && d.AsResponse != responded[subject] {
			t.Errorf("%s: respond to %s: unibus says %t, and the server %t", u.Rights, subject, d.AsResponse, responded[subject])
		}
	}
}

// respond sends the user a request with each reply subject, lets them publish there, and returns what has arrived. isAsked is false if
// the user receives nothing without a queue group.
func (c *Comparison) respond(t testing.TB, u User, nc *nats.Conn, replies []string) (responded map[string]bool, isAsked bool) {
	t.Helper()
	permissions := natsperm.ForCredential(u.Rights)
	i := slices.IndexFunc(subjects, func(subject string) bool {
		return natsperm.Decide(permissions, bus.SubjectUse{Subject: subject}).Allowed
	})
	if i < 0 {
		return nil, false
	}
	replies = slices.Compact(slices.Sorted(slices.Values(replies))) // the server counts a second request with the same reply subject as a response
	all, allErr := c.Full.SubscribeSync(">")
	requests, err := nc.SubscribeSync(subjects[i])
	must(t, errors.Join(allErr, err, nc.Flush()))
	for _, reply := range replies {
		must(t, c.Full.PublishRequest(subjects[i], reply, nil))
	}
	must(t, c.Full.Flush())
	for _, reply := range replies {
		must(t, nc.Publish(reply, []byte(payload)))
	}
	must(t, errors.Join(requests.Unsubscribe(), nc.Flush(), c.Full.Flush()))
	responded = drain(t, all)
	must(t, all.Unsubscribe())
	return responded, true
}

// outcome is what the server has done with one subscription.
type outcome struct {
	isAccepted bool
	received   map[string]bool
}

func (c *Comparison) compareSubscriptions(t testing.TB, u User, uses []bus.SubjectUse) {
	t.Helper()
	decisions := map[bus.SubjectUse]bus.SubjectDecision{}
	for i := 0; i < len(uses); i++ {
		if _, isDecided := decisions[uses[i]]; isDecided {
			continue
		}
		d := u.Decide(uses[i])
		decisions[uses[i]] = d
		if d.ReceivedThrough != "" {
			uses = append(uses, widerUse(uses[i], d))
		}
	}
	outcomes := map[bus.SubjectUse]outcome{}
	var plain []bus.SubjectUse
	for use := range decisions {
		if use.Queue == "" {
			plain = append(plain, use)
		} else { // subscribe separately, or the members of the queue group would share the messages
			c.subscribe(t, u, outcomes, use)
		}
	}
	c.subscribe(t, u, outcomes, plain...)
	for use, d := range decisions {
		c.count("accepted", d.Allowed)
		c.count("refused", !d.Allowed)
		c.count("left out", len(d.LeftOut) > 0)
		c.count("unnamed", len(d.Unnamed) > 0)
		c.count("through", d.ReceivedThrough != "")
		c.count("newer differ", d.NewerServersDiffer)
		c.count("in a queue", use.Queue != "" && d.Allowed)
		c.count("not in a queue", use.Queue != "" && !d.Allowed)
		c.count("through a queue", d.ThroughQueue != "")
		if HasStrictWildcards(c.Full) {
			if oldest := natsperm.Decide(natsperm.ForCredential(u.Rights), use); oldest.NewerServersDiffer != (oldest.Allowed != outcomes[use].isAccepted) {
				t.Errorf("%s: subscribe %s %s: before an upgrade, unibus says %+v", u.Rights, use.Subject, use.Queue, oldest)
			}
		}
		if problem := checkSubscription(u.Rights, use, d, outcomes); problem != "" {
			t.Errorf("%s: subscribe %s %s: unibus says %+v, but %s", u.Rights, use.Subject, use.Queue, d, problem)
		}
	}
}

// widerUse returns the subscription that d names in place of the refused use.
func widerUse(use bus.SubjectUse, d bus.SubjectDecision) bus.SubjectUse {
	return bus.SubjectUse{Subject: d.ReceivedThrough, Queue: cmp.Or(d.ThroughQueue, use.Queue)}
}

// subscribe tries each use on a connection of its own, because a server applies denies only once a subscription needs them.
func (c *Comparison) subscribe(t testing.TB, u User, outcomes map[bus.SubjectUse]outcome, uses ...bus.SubjectUse) {
	t.Helper()
	conns := map[bus.SubjectUse]*nats.Conn{}
	subs := map[bus.SubjectUse]*nats.Subscription{}
	for _, use := range uses {
		nc := connect(u)
		defer nc.Close()
		sub, err := nc.QueueSubscribeSync(use.Subject, use.Queue)
		must(t, errors.Join(err, nc.Flush()))
		conns[use] = nc
		subs[use] = sub
	}
	for _, subject := range subjects {
		must(t, c.Full.Publish(subject, []byte(payload)))
	}
	must(t, c.Full.Flush())
	for use, nc := range conns {
		must(t, nc.Flush())
		outcomes[use] = outcome{!errors.Is(nc.LastError(), nats.ErrPermissionViolation), drain(t, subs[use])}
		must(t, errors.Join(subs[use].Unsubscribe(), nc.Flush())) // the server notices a closed connection only later
	}
}

// checkSubscription returns how the server contradicts d, or "".
func checkSubscription(rights bus.AccountRights, use bus.SubjectUse, d bus.SubjectDecision, outcomes map[bus.SubjectUse]outcome) string {
	got := outcomes[use]
	switch {
	case got.isAccepted != d.Allowed:
		return fmt.Sprintf("the server says %t", got.isAccepted)
	case !d.Allowed:
		return checkRefused(use, d, outcomes)
	}
	hasUnnamed := false
	isNamed := namedBy(rights, use.Queue)
	for _, subject := range matching(use.Subject) {
		isReceived := got.received[subject]
		isUnnamed := isReceived && !isNamed(subject)
		hasUnnamed = hasUnnamed || isUnnamed
		switch {
		case isReceived == anyMatches(d.LeftOut, subject):
			return fmt.Sprintf("the delivery of %s is %t", subject, isReceived)
		case isUnnamed && !anyMatches(d.Unnamed, subject):
			return subject + " arrives, which the grant does not name"
		case isUnnamed && slices.Contains(ownSubjects, subject):
			return subject + " arrives, which belongs to unibus"
		case !isReceived && isNamed(subject):
			return subject + " does not arrive, although the grant names it"
		}
	}
	if len(d.Unnamed) > 0 && !hasUnnamed && !isOnlySampled(use.Subject) {
		return "only named subjects arrive"
	}
	return ""
}

func checkRefused(use bus.SubjectUse, d bus.SubjectDecision, outcomes map[bus.SubjectUse]outcome) string {
	if d.ReceivedThrough != "" {
		wider := outcomes[widerUse(use, d)]
		isReceived := func(subject string) bool { return wider.received[subject] }
		if !isOnlySampled(use.Subject) && !slices.ContainsFunc(matching(use.Subject), isReceived) {
			return "the wider subscription receives none of its messages"
		}
		return ""
	}
	for other, got := range outcomes {
		isComparable := use.Queue == "" || use.Queue == other.Queue
		if isComparable && got.received[use.Subject] {
			return fmt.Sprintf("it arrives through %s %s", other.Subject, other.Queue)
		}
	}
	return ""
}

// HasStrictWildcards reports whether the server of nc delivers exactly what a grant names.
func HasStrictWildcards(nc *nats.Conn) bool {
	return semver.Compare("v"+nc.ConnectedServerVersion(), "v2.15.4") >= 0
}

// namedBy returns whether the manual lets a user with these rights receive a subject in a queue group, or in none.
func namedBy(rights bus.AccountRights, queue string) func(subject string) bool {
	_, p := rights.Permissions()
	return func(subject string) bool {
		applies := func(entry string) bool {
			pattern, group, hasGroup := strings.Cut(entry, " ")
			isInGroup := queue != "" && wildcard.Matches(group, queue)
			return wildcard.Matches(pattern, subject) && (!hasGroup || isInGroup)
		}
		isKeptPrivate := rights.Mode != bus.AccountFull && slices.Contains(ownSubjects, subject)
		isAllowed := len(p.Allow) == 0 || slices.ContainsFunc(p.Allow, applies)
		return isAllowed && !slices.ContainsFunc(p.Deny, applies) && !isKeptPrivate
	}
}

// isOnlySampled reports whether filter matches kinds of subjects of which the list subjects may have no example.
func isOnlySampled(filter string) bool {
	return wildcard.Covers("_INBOX.>", filter) || strings.HasPrefix(filter, "$")
}

func matching(filter string) []string {
	return slices.DeleteFunc(slices.Clone(subjects), func(subject string) bool { return !wildcard.Matches(filter, subject) })
}

func anyMatches(patterns []string, subject string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return wildcard.Matches(pattern, subject) })
}

// payload tells the messages of a comparison from the server's advisories.
const payload = "probe"

func connect(u User) *nats.Conn {
	return u.Connect(nats.SyncQueueLen(2*len(subjects)), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
}

// drain returns the subjects of the messages that have arrived.
func drain(t testing.TB, sub *nats.Subscription) map[string]bool {
	t.Helper()
	received := map[string]bool{}
	waiting, _, err := sub.Pending()
	must(t, err)
	for range waiting {
		m, err := sub.NextMsg(nats.DefaultTimeout)
		must(t, err)
		if string(m.Data) == payload {
			received[m.Subject] = true
		}
	}
	return received
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
