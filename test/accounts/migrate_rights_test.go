package accounts

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/patterns"
	"unibus.internal/test/tier"
)

// Each user of a random configuration publishes, receives and responds on unibus exactly as on the old server, or the plan has
// said otherwise. Real servers decide both sides.
func TestMovedRightsAreTheSame(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	pinned := filepath.Join(l.bin, "nats-server")
	random := rand.New(rand.NewPCG(tier.Seed(t), 0))
	rounds := 2
	if cluster.Full {
		rounds = 6
	}
	for n := range rounds {
		t.Run(fmt.Sprint("configuration ", n), func(t *testing.T) {
			l.t = t
			old := newRandomInstallation(t, random, n)
			conf := writeOldFile(t, t.TempDir(), "nats-server.conf", old.text)
			address := external.StartPlainNATS(t, []string{pinned, external.OldNATS(t)}[n%2], conf)
			args := fmt.Sprintf("%s --rename $G=global%d --from nats://%s:secret@%s", conf, n, old.accounts[0][0].name, address)
			l.moveAccess(args).compareRights(old, address)
		})
	}
	t.Run("operator mode", func(t *testing.T) {
		l.t = t
		checkOperatorModeMoves(l, pinned)
	})
}

// oldInstallation has, for each account, its users. The first of them may do everything.
type oldInstallation struct {
	text     string
	accounts [][]oldUser
	rights   map[string]string // of each user, for messages
}

type confGenerator struct{ *rand.Rand }

func (g confGenerator) pick(choices ...string) string { return choices[g.IntN(len(choices))] }

func (g confGenerator) pattern(mayHaveQueue bool) string {
	if g.IntN(25) == 0 {
		return g.pick("a.ü", "b.a*") // no grant can have these
	}
	pattern := g.pick("a", "b", "*", "*", ">")
	for range g.IntN(3) {
		pattern = g.pick("a.", "a.", "b.", "*.") + pattern
	}
	if mayHaveQueue && g.IntN(5) == 0 {
		pattern += g.pick(" q1", " q2", " *")
	}
	return pattern
}

func (g confGenerator) list(most int, mayHaveQueue bool) string {
	var items []string
	for range g.IntN(most + 1) {
		items = append(items, fmt.Sprintf("%q", g.pattern(mayHaveQueue)))
	}
	if len(items) == 1 && g.IntN(2) == 0 {
		return items[0]
	}
	return "[" + strings.Join(items, ", ") + "]"
}

func (g confGenerator) direction(mayHaveQueue bool) string {
	allow := g.list(4, mayHaveQueue)
	deny := g.list(2, mayHaveQueue)
	return g.pick(allow, "{allow: "+allow+"}", "{deny: "+deny+"}", "{Allow = "+allow+", DENY = "+deny+"}", "{allow: "+allow+", deny: "+deny+"}")
}

func (g confGenerator) permissions() string {
	var parts []string
	if g.IntN(5) > 0 {
		parts = append(parts, g.pick("publish", "pub", "import", "Publish")+": "+g.direction(false))
	}
	if g.IntN(5) > 0 {
		parts = append(parts, g.pick("subscribe", "sub", "export")+": "+g.direction(true))
	}
	if g.IntN(4) == 0 {
		parts = append(parts, "allow_responses: "+g.pick("true", "false", "{max: 2}", `{max: -1, expires: "10m"}`))
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// newRandomInstallation has the global account and two others, of which the second imports from the first. n is in all names.
func newRandomInstallation(t *testing.T, random *rand.Rand, n int) oldInstallation {
	const usersPerAccount = 9
	g := confGenerator{random}
	old := oldInstallation{rights: map[string]string{}}
	role := g.permissions()
	var blocks []string
	for account := range 3 {
		defaults := g.pick("", "default_permissions: "+g.permissions()+"\n")
		var users []oldUser
		block := defaults + "users: [\n"
		for i := range usersPerAccount {
			u := oldUser{name: fmt.Sprintf("User.%d.%d.%d", n, account, i), password: "secret"}
			login := fmt.Sprintf("user: %q, password: secret", u.name)
			if i > 0 && g.IntN(3) == 0 {
				u = newKeyUser(t, u.name)
				login = "nkey: " + u.publicKey()
			}
			rights := g.pick("", ", permissions: $ROLE", ", permissions: "+g.permissions(), ", permissions: "+g.permissions(), ", permission = "+g.permissions())
			if i == 0 {
				rights = ", permissions: {}"
			}
			old.rights[u.name] = fmt.Sprintf("%s (ROLE: %s; %s)", rights, role, defaults)
			block += "  {" + login + rights + "}\n"
			users = append(users, u)
		}
		old.accounts = append(old.accounts, users)
		if account > 0 { // all rounds share the connections of one cluster
			block = "limits {max_connections: 50}\n" + block
		}
		blocks = append(blocks, block+"]\n")
	}
	var exports, imports []string
	for i, subject := range []string{g.pick("a.>", "a.*.b", "a.*"), g.pick("b.*.*", "*.b", "b.a")} {
		exports = append(exports, fmt.Sprintf("{stream: %q}", subject))
		rename := fmt.Sprintf("prefix: from%d", i)
		if subject == "b.*.*" {
			rename = g.pick(`to: "to.$1.$2"`, `to: "to.$2.$1"`)
		}
		imports = append(imports, fmt.Sprintf("{stream: {account: First%d, subject: %q}, %s}", n, subject, rename))
	}
	old.text = fmt.Sprintf("ROLE = %s\nauthorization {\n%s}\naccounts {\nFirst%d {\n%sexports: [%s]\n}\nSecond%[3]d {\n%[6]simports: [%[7]s]\n}\n}\n",
		role, blocks[0], n, blocks[1], strings.Join(exports, ", "), blocks[2], strings.Join(imports, ", "))
	return old
}

// probeSubjects has every subject of up to four of the tokens a, b and c, and some odd ones. No pattern has c.
func probeSubjects() []string {
	all := []string{"a", "b", "c"}
	for i := 0; strings.Count(all[i], ".") < 3; i++ {
		all = append(all, all[i]+".a", all[i]+".b", all[i]+".c")
	}
	return append(all, "a.ü", "b.a*")
}

// probeFilters has every subscription of up to three tokens that the patterns can tell apart.
func probeFilters() (all []string) {
	for _, first := range []string{"", "a.", "b.", "*."} {
		for _, second := range []string{"", "a.", "b.", "*."} {
			for _, last := range []string{"a", "b", "*", ">"} {
				if first != "" || second == "" {
					all = append(all, first+second+last)
				}
			}
		}
	}
	return append(all, "a.ü", "c")
}

// delivery is a message that has arrived.
type delivery struct {
	action  string // such as "publishes to account 1" or "receives in queue q1"
	filter  string
	subject string
}

// prober watches one server with a user of each account who may do everything.
type prober struct {
	t        *testing.T
	watchers []*nats.Conn
	watched  []chan *nats.Msg
}

const probeBuffer = 1 << 15

func newProber(t *testing.T, old oldInstallation, connect func(oldUser) *nats.Conn) prober {
	p := prober{t: t}
	for _, users := range old.accounts {
		nc := connect(users[0])
		arrived := make(chan *nats.Msg, probeBuffer)
		_, err := nc.ChanSubscribe(">", arrived)
		noError(t, err)
		noError(t, nc.Flush())
		p.watchers = append(p.watchers, nc)
		p.watched = append(p.watched, arrived)
	}
	return p
}

// collect returns the messages with this text that have arrived. Sender and receiver are on one server, so each message is
// queued before the response to a flush.
func (p prober) collect(sender, receiver *nats.Conn, arrived chan *nats.Msg, text string) (all []*nats.Msg) {
	noError(p.t, sender.FlushTimeout(patience))
	noError(p.t, receiver.FlushTimeout(patience))
	for len(arrived) > 0 {
		if msg := <-arrived; string(msg.Data) == text {
			all = append(all, msg)
		}
	}
	return all
}

// observe returns all that a user can do, and how many of three responses to a request arrive: -1 if they get no request.
func (p prober) observe(nc *nats.Conn, account int) (seen map[delivery]bool, responses int) {
	defer nc.Close()
	seen = map[delivery]bool{}
	for _, subject := range probeSubjects() {
		noError(p.t, nc.Publish(subject, []byte("published")))
	}
	for i, watcher := range p.watchers {
		for _, msg := range p.collect(nc, watcher, p.watched[i], "published") {
			seen[delivery{fmt.Sprint("publishes to account ", i), "", msg.Subject}] = true
		}
	}
	requests := p.receive(nc, account, "", probeFilters(), seen)
	// Subscriptions in one queue group would take each other's messages, so each round has some that do not overlap.
	for _, queue := range []string{"q1", "q3"} {
		for _, filters := range [][]string{{">"}, {"a.>", "b.>", "*"}, {"a.*", "b.*", "a", "b", "*.*.*"}, {"a.a", "a.b", "b.a", "a.a.*", "a.b.>"}} {
			p.receive(nc, account, queue, filters, seen)
		}
	}
	if len(requests) == 0 {
		return seen, -1
	}
	return seen, p.countResponses(nc, account, requests[0])
}

// receiveByName returns the subjects that a user gets through subscriptions without wildcards.
func (p prober) receiveByName(nc *nats.Conn, account int) map[string]bool {
	defer nc.Close()
	subjects := map[string]bool{}
	for _, queue := range []string{"", "q1", "q3"} {
		for _, msg := range p.receive(nc, account, queue, probeSubjects(), map[delivery]bool{}) {
			subjects[msg.Subject] = true
		}
	}
	return subjects
}

// countResponses counts the responses that a user may send. It uses only one subscription, because the server counts each
// further delivery of a request as a response.
func (p prober) countResponses(nc *nats.Conn, account int, received *nats.Msg) int {
	sub, err := nc.SubscribeSync(received.Sub.Subject)
	noError(p.t, err)
	noError(p.t, nc.FlushTimeout(patience))
	noError(p.t, p.watchers[account].PublishRequest(received.Subject, "c.c.c.c.reply", nil))
	request, err := sub.NextMsg(patience)
	noError(p.t, err)
	for range 3 {
		noError(p.t, request.Respond([]byte("response")))
	}
	return len(p.collect(nc, p.watchers[account], p.watched[account], "response"))
}

// receive adds what the subscriptions get to seen, and returns those messages.
func (p prober) receive(nc *nats.Conn, account int, queue string, filters []string, seen map[delivery]bool) []*nats.Msg {
	arrived := make(chan *nats.Msg, probeBuffer)
	for _, filter := range filters {
		sub, err := nc.ChanQueueSubscribe(filter, queue, arrived)
		noError(p.t, err)
		defer sub.Unsubscribe() //nolint:errcheck // the next Flush would fail too
	}
	noError(p.t, nc.FlushTimeout(patience))
	for _, subject := range probeSubjects() {
		noError(p.t, p.watchers[account].Publish(subject, []byte("request")))
	}
	requests := p.collect(p.watchers[account], nc, arrived, "request")
	for _, msg := range requests {
		seen[delivery{"receives in queue " + queue, msg.Sub.Subject, msg.Subject}] = true
	}
	for i, watcher := range p.watchers {
		p.collect(watcher, watcher, p.watched[i], "")
	}
	return requests
}

func (m move) compareRights(old oldInstallation, address string) {
	t := m.t
	connectOld := func(u oldUser) *nats.Conn { return connectPatiently(t, address, u.login()) }
	before := newProber(t, old, connectOld)
	after := newProber(t, old, m.connect)
	serversDiffer := patterns.HasStrictWildcards(before.watchers[0]) != patterns.HasStrictWildcards(after.watchers[0])
	same := 0
	explained := 0
	for account, users := range old.accounts {
		for _, u := range users {
			had, oldResponses := before.observe(connectOld(u), account)
			has, responses := after.observe(m.connect(u), account)
			var wrong []string
			byName := before.receiveByName(connectOld(u), account)
			for d := range has {
				// Before 2.15.4, the deny a.* refused the whole subscription a.>, also for the subjects that the user could name.
				isNoNewRight := serversDiffer && strings.HasSuffix(d.filter, ">") && byName[d.subject]
				if !had[d] && !isNoNewRight {
					wrong = append(wrong, fmt.Sprintf("gains %+v", d))
				}
			}
			for d := range had {
				switch {
				case has[d]:
					same++
				case m.explainsLoss(u, d, account):
					explained++
				default:
					wrong = append(wrong, fmt.Sprintf("loses %+v", d))
				}
			}
			if responses >= 0 && responses != oldResponses {
				wrong = append(wrong, fmt.Sprintf("%d responses arrive, and before %d", responses, oldResponses))
			}
			if slices.Sort(wrong); len(wrong) > 0 {
				t.Errorf("%s with %s has %d differences:\n%s", u.name, old.rights[u.name], len(wrong), strings.Join(wrong[:min(len(wrong), 6)], "\n"))
			}
		}
	}
	t.Logf("%d deliveries are the same, and the plan has named the loss of %d", same, explained)
	if same < 4*explained || same < 100 {
		t.Error("too little is the same")
	}
}

func (m move) explainsLoss(u oldUser, d delivery, account int) bool {
	isImport := d.filter == "" && d.action != fmt.Sprint("publishes to account ", account)
	return slices.ContainsFunc(m.plan.Findings, func(f moveFinding) bool {
		isAboutUser := f.Kind == "fewer_rights" && slices.Contains(f.Who, m.handleOf(u))
		if strings.Contains(f.What, "also accept a subscription") { // it explains no loss of another one
			return isAboutUser && strings.HasSuffix(d.filter, ">") && wildcard.Matches(strings.TrimSuffix(f.Subjects[0], ">")+"*", d.filter)
		}
		isAboutImport := isImport && f.Kind == "cannot_move"
		namesSubject := slices.ContainsFunc(f.Subjects, func(pattern string) bool {
			return wildcard.Matches(pattern, d.subject) || (d.filter != "" && wildcard.Matches(pattern, d.filter))
		})
		// A lost right to publish also shows under the other name that an import gives the subject.
		return ((isAboutUser || isAboutImport) && namesSubject) || (isAboutUser && isImport && strings.Contains(f.What, "to publish"))
	})
}
