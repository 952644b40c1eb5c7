package grantcheck

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// testCluster describes accounts by the JSON settings of their streams. A stream's consumers are in its field
// "consumers". An account whose settings are "?" has streams that can't be listed.
type testCluster struct {
	streams map[bus.AppAccount]string
	shares  []string
	leaves  bool // the account shop allows sites
}

// ask prepares a question about the account shop, such as "read a.b" or "read stream A".
func (c testCluster) ask(t *testing.T, question string) *Inquiry {
	t.Helper()
	cluster := Cluster{StreamsOf: func(account bus.AppAccountInfo) Streams { return parseStreams(t, c.streams[account.Name]) }}

	// The evaluator learns of a share from either of its accounts.
	shop := bus.AppAccountInfo{Name: "shop"}
	for _, row := range c.shares {
		share, err := bus.ParseShare(row)
		if err != nil {
			t.Fatal(err)
		}
		shop.Shares = append(shop.Shares, bus.AppShareInfo{AppShare: share})
	}
	if c.leaves {
		shop.Leaves = &bus.LeafSettings{}
	}
	cluster.Accounts = append(cluster.Accounts, shop)

	words := strings.Fields(question)
	q := Question{Verb: Verb(words[0]), Subject: words[1]}
	if len(words) == 3 {
		q.Subject, q.Stream = "", words[2]
	}
	in, err := NewInquiry(cluster, "shop", q)
	if err != nil {
		t.Fatal(err)
	}
	return in
}

func parseStreams(t *testing.T, settings string) Streams {
	t.Helper()
	if settings == "?" {
		return Streams{Problem: errors.New("no access")}
	}

	streams := Streams{isComplete: true}
	var extra []struct{ Consumers []consumer }
	data := []byte("[" + settings + "]")
	if err := errors.Join(json.Unmarshal(data, &streams.list), json.Unmarshal(data, &extra)); err != nil {
		t.Fatal(err)
	}
	for i := range streams.list {
		s := &streams.list[i]
		s.isKnown = true
		s.consumers = extra[i].Consumers
		if s.Retention == "" {
			s.Retention = "limits"
		}
	}
	return streams
}

const (
	inbox = "_INBOX.ann.>"

	payStream = `{"name":"PAY","subjects":["pay.>"],"consumers":[
		{"name":"export","config":{"ack_policy":"explicit","filter_subject":"pay.salary"}},
		{"name":"push","config":{"ack_policy":"explicit","filter_subject":"pay.bonus","deliver_subject":"out.bonus"}},
		{"name":"quick","config":{"ack_policy":"none","filter_subject":"pay.tip"}}]}`
	jobsStream = `{"name":"JOBS","subjects":["jobs.*"],"retention":"interest","consumers":[
		{"name":"worker","config":{"ack_policy":"explicit","filter_subject":"jobs.a"}},
		{"name":"quick","config":{"ack_policy":"none","filter_subject":"jobs.b"}},
		{"name":"copy","config":{"ack_policy":"flow_control","filter_subject":"jobs.c","deliver_subject":"out.c"}}]}`
	counterStream = `{"name":"SUMS","subjects":["sum.*"],"allow_msg_counter":true}`
	mirrorStream  = `{"name":"M","mirror":{"name":"X","external":{"api":"$JS.bank.API"},"consumer":{"name":"c","deliver_subject":"_SHARE.bank.X.c"}}}`
)

// withRemedy returns the permissions with the deny rules that a remedy asks for.
func withRemedy(t *testing.T, permissions bus.AccountRights, remedy string) bus.AccountRights {
	t.Helper()
	var denies *[]string
	for word := range strings.FieldsSeq(remedy) {
		switch word = strings.TrimSuffix(word, ","); word {
		case "publishing":
			denies = &permissions.Publish.Deny
		case "subscribing":
			denies = &permissions.Subscribe.Deny
		case "deny", "to", "and":
		default:
			*denies = append(*denies, word)
		}
	}

	if err := permissions.Validate(); err != nil {
		t.Errorf("the remedy %q is invalid: %v", remedy, err)
	}
	return permissions
}

// checkAnswer checks the verdict for a user with one grant. If the answer advises deny rules, following that advice, and
// that of the next answers, must lead to "no".
func checkAnswer(t *testing.T, in *Inquiry, account bus.AppAccount, permissions bus.AccountRights, want Verdict) {
	t.Helper()
	got := in.Answer("ann", Grants{account: permissions})
	if got.Verdict != want || (got.Remedy == "") != (want == No) {
		t.Errorf("%s with %s in %s: got %+v, want %s", in.Question, permissions, account, got, want)
	}

	for strings.HasPrefix(got.Remedy, "deny ") {
		permissions = withRemedy(t, permissions, got.Remedy)
		next := in.Answer("ann", Grants{account: permissions})
		if next == got {
			t.Errorf("%s: the remedy doesn't close %+v", in.Question, got)
			return
		}
		got = next
	}
}

func TestDeliberateRequestsArePossible(t *testing.T) {
	cluster := testCluster{streams: map[bus.AppAccount]string{"shop": strings.Join([]string{payStream, jobsStream, counterStream, mirrorStream}, ",")}}
	for _, c := range []struct {
		question, publish, subscribe string
		want                         Verdict
	}{
		// +NXT works on both forms of ack subject, but only for a pull consumer that takes acks.
		{"read pay.salary", "$JS.ACK.>", inbox, Possibly},
		{"read pay.salary", "$JS.ACK.> !$JS.ACK.PAY.>", inbox, Possibly},
		{"read pay.salary", "$JS.ACK.JOBS.>", inbox, No},
		{"read pay.salary", "$JS.ACK.>", "!>", No},
		{"read pay.bonus", "$JS.ACK.>", inbox, No},
		{"read pay.tip", "$JS.ACK.>", inbox, No},

		{"read sum.a", "sum.a", inbox, Possibly},
		{"read sum.a", "sum.b", inbox, No},
		{"read pay.salary", "pay.salary", inbox, No},
		{"read pay.salary", "!>", "_R_.>", Possibly},
		{"read stream M", "!>", "_SHARE.>", Possibly},

		{"delete jobs.a", "$JS.ACK.> !$JS.ACK.JOBS.>", "!>", Possibly},
		{"delete jobs.a", "$JS.API.CONSUMER.MSG.NEXT.>", inbox, No},
		{"delete jobs.b", "$JS.API.CONSUMER.MSG.NEXT.>", "!>", Possibly},
		{"delete jobs.c", "$JS.FC.>", "!>", Possibly},
		{"delete jobs.a", "$JS.FC.>", "!>", No},
		{"delete jobs.b", "$JS.API.CONSUMER.PAUSE.>", "!>", Possibly},
		{"delete pay.salary", "$JS.API.STREAM.CANCEL_MOVE.*", "!>", Possibly},
		{"delete pay.salary", "$JS.ACK.> $JS.FC.> $JS.API.CONSUMER.>", inbox, No},

		// Without sites, nothing answers on another domain.
		{"read pay.salary", "$JS.store7.API.>", inbox, No},

		// These have every other way to close.
		{"read pay.salary", ">", inbox + " pay.>", Yes},
		{"write stream PAY", ">", inbox, Yes},
		{"delete jobs.a", ">", inbox, Yes},
	} {
		checkAnswer(t, cluster.ask(t, c.question), "shop", patterns(c.publish, c.subscribe), c.want)
	}
}

func TestSitesActForTheirCallers(t *testing.T) {
	cluster := testCluster{streams: map[bus.AppAccount]string{"shop": payStream}, leaves: true}
	for _, c := range []struct {
		question, publish, subscribe string
		want                         Verdict
	}{
		{"read pay.salary", "!$JS.API.> !$JS.ACK.>", inbox, Possibly},
		{"read pay.salary", "$JS.store7.API.STREAM.MSG.GET.COPY", inbox, Possibly},
		{"read pay.salary", "$JS.ACK.COPY.>", inbox, Possibly},
		{"read pay.salary", "!>", "$JS.M.>", Possibly},
		{"write pay.salary", "$JS.store7.API.>", "!>", Possibly},
		{"delete pay.salary", "$JS.store7.API.>", "!>", Possibly},
		{"delete other", "$JS.store7.API.>", "!>", No},
		{"read pay.salary", "$JS.store7.API.INFO $JS.hub.API.> $JS.ACK.PAY.other.>", inbox, No},
	} {
		checkAnswer(t, cluster.ask(t, c.question), "shop", patterns(c.publish, c.subscribe), c.want)
	}
	checkAnswer(t, cluster.ask(t, "delete pay.salary"), "shop", bus.ReadOnlyRights().For("ann"), No)
}

func TestAnswersFollowShares(t *testing.T) {
	cluster := testCluster{
		streams: map[bus.AppAccount]string{
			"shop":  strings.Join([]string{payStream, jobsStream, mirrorStream}, ","),
			"stats": `{"name":"KEPT","subjects":["shop.pay.salary"],"republish":{"src":">","dest":"report.>"}}`,
			"work":  `{"name":"COPY","mirror":{"name":"JOBS","external":{"api":"$JS.shop.API"}}}`,
			"bank":  `{"name":"X","subjects":["x.>"]}`,
		},
		shares: []string{
			"from=shop to=stats subjects=pay.> as=shop.pay.>", "from=stats to=board subjects=report.>", "from=board to=shop subjects=news.>",
			"from=shop to=web service=jobs.*", "from=shop to=work consumer=JOBS/worker", "from=bank to=shop consumer=X/c",
			"from=shop to=push subjects=out.>",
		},
	}
	const pull = "$JS.shop.API.CONSUMER.MSG.NEXT.JOBS.worker"
	for _, c := range []struct {
		question           string
		account            bus.AppAccount
		publish, subscribe string
		want               Verdict
	}{
		{"read pay.salary", "stats", "!>", "shop.pay.salary", Yes},
		{"read pay.salary", "stats", "!>", "shop.pay.bonus pay.salary", No},
		{"read pay.salary", "stats", "$JS.API.STREAM.MSG.GET.KEPT", inbox, Yes},
		{"read pay.bonus", "stats", "$JS.API.STREAM.MSG.GET.KEPT", inbox, No},
		{"write pay.salary", "stats", ">", ">", No},
		{"read pay.bonus", "push", "!>", "out.bonus", Yes},
		{"read pay.salary", "push", ">", ">", No},

		// A stream in stats passes some of the messages on.
		{"read pay.salary", "board", "!>", "report.>", Yes},
		{"read pay.bonus", "board", ">", ">", No},
		{"write news.x", "board", "news.>", "!>", Yes},

		{"write stream JOBS", "web", "jobs.a", "!>", Yes},
		{"write jobs.b", "web", "jobs.a", "!>", No},
		{"read jobs.a", "web", ">", ">", No},

		{"read jobs.a", "work", pull, inbox, Yes},
		{"read jobs.a", "work", "$JS.ACK.>", inbox, Possibly},
		{"read jobs.a", "work", "$JS.API.STREAM.MSG.GET.COPY", inbox, Possibly},
		{"read jobs.a", "work", "other", inbox, No},
		{"read jobs.b", "work", ">", ">", No},
		{"delete jobs.a", "work", pull + " $JS.ACK.>", inbox, Yes},
		{"delete jobs.a", "work", pull, inbox, No},
		{"delete jobs.a", "work", "$JS.shop.API.>", inbox, Possibly},
		{"delete jobs.b", "work", ">", ">", No},

		{"write stream M", "bank", "x.a", "!>", Possibly},
		{"write stream M", "bank", "y.a", "!>", No},
		{"read stream M", "bank", "$JS.API.STREAM.MSG.GET.X", inbox, Possibly},
		{"delete stream M", "bank", ">", ">", No},
	} {
		checkAnswer(t, cluster.ask(t, c.question), c.account, patterns(c.publish, c.subscribe), c.want)
	}

	// A user without an inbox can have replies sent to a shared subject.
	grants := Grants{"shop": patterns("$JS.API.STREAM.MSG.GET.JOBS", "!>"), "push": patterns("!>", "out.x")}
	if got := cluster.ask(t, "read jobs.b").Answer("ann", grants); got.Verdict != Possibly {
		t.Errorf("replies through a share: %+v", got)
	}
}

// If the streams of an importing account are unknown, they could pass the messages on under any subject.
func TestUnknownStreamsBehindAShareDontProveNo(t *testing.T) {
	in := testCluster{
		streams: map[bus.AppAccount]string{"stats": "?"},
		shares:  []string{"from=shop to=stats subjects=pay.>", "from=stats to=board subjects=report.>"},
	}.ask(t, "read pay.salary")

	checkAnswer(t, in, "board", patterns("!>", "report.a"), Possibly)
	if in.Problem == nil || !strings.Contains(in.Problem.Error(), "stats") {
		t.Errorf("the problem is %v", in.Problem)
	}
}

// Two accounts that rename each other's messages produce ever longer subjects.
func TestCycleOfSharesEnds(t *testing.T) {
	in := testCluster{
		streams: map[bus.AppAccount]string{
			"shop":  `{"name":"A","subjects":["b.>"],"republish":{"src":"b.>","dest":"a.x.>"}}`,
			"stats": `{"name":"B","subjects":["a.>"],"republish":{"src":"a.>","dest":"b.y.>"}}`,
		},
		shares: []string{"from=shop to=stats subjects=a.>", "from=stats to=shop subjects=b.>"},
	}.ask(t, "read a.start")

	checkAnswer(t, in, "shop", patterns("!>", "b.y.start"), Yes)
}

func TestWarningsAboutTypingMistakes(t *testing.T) {
	subscribe := func(allow, deny string) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{allow}, Deny: []string{deny}}}
	}
	for _, c := range []struct {
		permissions bus.AccountRights
		want        string
	}{
		{subscribe(">", "hr.#"), `"hr.#" matches only a literal #`},
		{subscribe("hr/#", "a"), "literal #"},
		{patterns("hr.+.pay", "a"), "literal +"},
		{preset("publish:hr.#"), "literal #"},
		{subscribe(">", "hr.> pay.>"), `"hr.> pay.>" denies hr.> only in the queue group pay.>`},
		{subscribe(">", "jobs workers"), ""},
		{subscribe("hr.> pay.>", "a"), "allows hr.> only in the queue group"},
		{subscribe("orders.> workers", "a"), ""},
		{subscribe("orders.>", "> >"), ""},
		{subscribe("orders.> workers", "> >"), "needs to join a queue group"},
		{subscribe("lang.c#", "lang.c++"), ""},
		{bus.ReadOnlyRights(), ""},
	} {
		got := strings.Join(Warnings(c.permissions), "\n")
		if !strings.Contains(got, c.want) || (c.want == "") != (got == "") {
			t.Errorf("%s: got %q, want %q", c.permissions, got, c.want)
		}
	}
}
