package patterns

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"golang.org/x/mod/semver"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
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
	var messages, filters []string
	for _, use := range uses {
		if use.Publish {
			messages = append(messages, use.Subject)
		} else {
			filters = append(filters, use.Subject)
		}
	}
	c.compareMessages(t, u, messages)
	c.compareSubscriptions(t, u, filters)
}

// WantEveryKind fails the test unless the random cases had each kind of answer.
func (c *Comparison) WantEveryKind(t testing.TB) {
	t.Helper()
	t.Logf("compared with nats-server %s: %v", c.Full.ConnectedServerVersion(), c.Counts)
	for _, kind := range []string{"published", "not published", "accepted", "refused", "left out", "unnamed", "through", "newer differ"} {
		if c.Counts[kind] == 0 {
			t.Errorf("no answer was of the kind %q", kind)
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
	must(t, all.Unsubscribe())
	for _, subject := range messages {
		d := u.Decide(bus.SubjectUse{Publish: true, Subject: subject})
		c.count("published", d.Allowed)
		c.count("not published", !d.Allowed)
		if d.Allowed != received[subject] {
			t.Errorf("%s: publish %s: unibus says %t, and the server %t", u.Rights, subject, d.Allowed, received[subject])
		}
	}
}

// outcome is what the server has done with one subscription.
type outcome struct {
	isAccepted bool
	received   map[string]bool
}

func (c *Comparison) compareSubscriptions(t testing.TB, u User, filters []string) {
	t.Helper()
	decisions := map[string]bus.SubjectDecision{}
	for i := 0; i < len(filters); i++ {
		if _, isDecided := decisions[filters[i]]; isDecided {
			continue
		}
		d := u.Decide(bus.SubjectUse{Subject: filters[i]})
		decisions[filters[i]] = d
		if d.ReceivedThrough != "" {
			filters = append(filters, d.ReceivedThrough)
		}
	}
	outcomes := c.subscribe(t, u, decisions)
	for filter, d := range decisions {
		c.count("accepted", d.Allowed)
		c.count("refused", !d.Allowed)
		c.count("left out", len(d.LeftOut) > 0)
		c.count("unnamed", len(d.Unnamed) > 0)
		c.count("through", d.ReceivedThrough != "")
		c.count("newer differ", d.NewerServersDiffer)
		problem := checkPinned(u.Rights, filter, d, outcomes)
		if semver.Compare("v"+c.Full.ConnectedServerVersion(), "v2.15.4") >= 0 {
			problem = checkNewer(u.Rights, filter, d, outcomes[filter])
		}
		if problem != "" {
			t.Errorf("%s: subscribe %s: unibus says %+v, but %s", u.Rights, filter, d, problem)
		}
	}
}

// subscribe tries each filter on a connection of its own, because a server applies denies only once a subscription needs them.
func (c *Comparison) subscribe(t testing.TB, u User, filters map[string]bus.SubjectDecision) map[string]outcome {
	t.Helper()
	conns := map[string]*nats.Conn{}
	subs := map[string]*nats.Subscription{}
	for filter := range filters {
		nc := connect(u)
		defer nc.Close()
		sub, err := nc.SubscribeSync(filter)
		must(t, errors.Join(err, nc.Flush()))
		conns[filter] = nc
		subs[filter] = sub
	}
	for _, subject := range subjects {
		must(t, c.Full.Publish(subject, []byte(payload)))
	}
	must(t, c.Full.Flush())
	outcomes := map[string]outcome{}
	for filter, nc := range conns {
		must(t, nc.Flush())
		outcomes[filter] = outcome{!errors.Is(nc.LastError(), nats.ErrPermissionViolation), drain(t, subs[filter])}
	}
	return outcomes
}

// checkPinned returns how nats-server 2.15.3 contradicts d, or "".
func checkPinned(rights bus.AccountRights, filter string, d bus.SubjectDecision, outcomes map[string]outcome) string {
	got := outcomes[filter]
	switch {
	case got.isAccepted != d.Allowed:
		return fmt.Sprintf("the server says %t", got.isAccepted)
	case !d.Allowed:
		return checkRefused(filter, d, outcomes)
	}
	hasUnnamed := false
	for _, subject := range matching(filter) {
		isReceived := got.received[subject]
		isUnnamed := isReceived && !isNamed(rights, subject)
		hasUnnamed = hasUnnamed || isUnnamed
		switch {
		case isReceived == anyMatches(d.LeftOut, subject):
			return fmt.Sprintf("the delivery of %s is %t", subject, isReceived)
		case isUnnamed && !anyMatches(d.Unnamed, subject):
			return subject + " arrives, which the grant does not name"
		case isUnnamed && slices.Contains(ownSubjects, subject):
			return subject + " arrives, which belongs to unibus"
		case !isReceived && isNamed(rights, subject):
			return subject + " does not arrive, although the grant names it"
		}
	}
	if len(d.Unnamed) > 0 && !hasUnnamed && !isOnlySampled(filter) {
		return "only named subjects arrive"
	}
	return ""
}

func checkRefused(filter string, d bus.SubjectDecision, outcomes map[string]outcome) string {
	if d.ReceivedThrough != "" {
		wider := outcomes[d.ReceivedThrough]
		isReceived := func(subject string) bool { return wider.received[subject] }
		if !isOnlySampled(filter) && !slices.ContainsFunc(matching(filter), isReceived) {
			return "the wider subscription receives none of its messages"
		}
		return ""
	}
	for other, got := range outcomes {
		if got.received[filter] {
			return "it arrives through " + other
		}
	}
	return ""
}

// checkNewer returns how a later server contradicts d, or "". Such a server delivers exactly what the grant names.
func checkNewer(rights bus.AccountRights, filter string, d bus.SubjectDecision, got outcome) string {
	if want := d.Allowed != d.NewerServersDiffer; got.isAccepted != want {
		return fmt.Sprintf("the server says %t", got.isAccepted)
	}
	for _, subject := range matching(filter) {
		if got.isAccepted && got.received[subject] != isNamed(rights, subject) {
			return fmt.Sprintf("the delivery of %s is %t", subject, got.received[subject])
		}
	}
	return ""
}

// isNamed reports whether the manual lets a user with these rights receive subject.
func isNamed(rights bus.AccountRights, subject string) bool {
	_, p := rights.Permissions()
	isKeptPrivate := rights.Mode != bus.AccountFull && slices.Contains(ownSubjects, subject)
	isAllowed := len(p.Allow) == 0 || anyMatches(p.Allow, subject)
	return isAllowed && !anyMatches(p.Deny, subject) && !isKeptPrivate
}

// isOnlySampled reports whether subjects may lack a kind of subject that filter matches.
func isOnlySampled(filter string) bool {
	return wildcard.Covers("_INBOX.>", filter) || wildcard.Covers("$JS.>", filter)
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
