package grantcheck

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// patterns parses lists of subjects, in which ! marks a denied one.
func patterns(publish, subscribe string) bus.AccountRights {
	parse := func(list string) (p bus.SubjectPatterns) {
		for word := range strings.FieldsSeq(list) {
			if subject, isDenied := strings.CutPrefix(word, "!"); isDenied {
				p.Deny = append(p.Deny, subject)
			} else {
				p.Allow = append(p.Allow, subject)
			}
		}
		return p
	}
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: parse(publish), Subscribe: parse(subscribe)}
}

func preset(p bus.Preset) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{p}, Inbox: bus.PrivateInbox}
}

var full = bus.AccountRights{Mode: bus.AccountFull}

func TestDescribeCoversBothDirectionsAndStreams(t *testing.T) {
	for _, c := range []struct {
		rights     bus.AccountRights
		want, open string
	}{
		{full, "everything | everything | can read, create, change, purge and delete all streams", ""},
		{patterns("", "orders.>"), "everything | orders.> | can read, create, change, purge and delete all streams", "publish"},
		{patterns(">", "!>"), "everything | nothing | can create, change, purge and delete all streams", ""},
		{patterns("!>", "orders.>"), "nothing | orders.> | can't fetch, change or delete stored messages", ""},
		{patterns("a", ""), "a | everything | can write to a stream only by publishing to a subject that it stores; can see what other clients read from any stream", "subscribe"},
		{
			patterns("$JS.ACK.>", "_INBOX.ann.>"),
			"JetStream subjects | _INBOX.ann.> | can fetch from any pull consumer with the acknowledgement +NXT", "",
		},
		{preset("consume:PAY/export").For("ann"), "JetStream subjects | _INBOX.ann.> | can read PAY", ""},
		{preset("read-bucket:{handle}"), "JetStream subjects | _INBOX.{handle}.> | can read KV_{handle}; can manage consumers of KV_{handle}", ""},
		{
			patterns("!$JS.API.STREAM.DELETE.PAY", ""),
			"everything (except $JS.API.STREAM.DELETE.PAY) | everything | can read, create, change and purge all streams; can delete all streams except PAY", "",
		},
	} {
		d := Describe(c.rights)
		open, _ := OpenDirection(c.rights)
		if got := d.Publish + " | " + d.Subscribe + " | " + d.Streams; got != c.want || open != c.open {
			t.Errorf("%s: got %q, open direction %q", c.rights, got, open)
		}
	}
}

// ask parses a question such as "read a.b" or "read stream A" about an account with these stream settings.
func ask(t *testing.T, settings, question string) *Inquiry {
	t.Helper()
	return testCluster{streams: map[bus.AppAccount]string{"shop": settings}}.ask(t, question)
}

// withStreams returns a cluster whose accounts have these streams.
func withStreams(streams Streams) Cluster {
	return Cluster{StreamsOf: func(bus.AppAccountInfo) Streams { return streams }}
}

// TestWhoCan in test/grants compares the common cases with a real server.
func TestAnswersForUnusualSettings(t *testing.T) {
	const (
		swapping    = `{"name":"A","subjects":["a.>"],"subject_transform":{"src":"a.*.*","dest":"b.$2.$1"},"allow_direct":true}`
		partitioned = `{"name":"A","subjects":["a.*"],"republish":{"src":"a.*","dest":"p.{{partition(3,1)}}"}}`
		sealed      = `{"name":"A","subjects":["a"],"sealed":true}`
		cycle       = `{"name":"A","subjects":["a"],"sources":[{"name":"B","subject_transforms":[{"src":">","dest":"x.>"}]}]},{"name":"B","mirror":{"name":"A"}}`
	)
	for _, c := range []struct {
		settings, question string
		rights             bus.AccountRights
		want               Verdict
	}{
		{"", "write a.>", patterns("a.> !a.* !a.*.*", "!>"), Yes},
		{"", "write a.>", patterns("a.> !a.* !a.*.>", "!>"), No},
		{"", "read a.b.c", patterns("!>", "a.* a.*.d"), Possibly}, // only on nats-server 2.15.3
		{"", "delete a", full, No},
		{swapping, "write b.y.x", publishOnlyPermissions("a.x.y"), Yes},
		{swapping, "write b.x.y", publishOnlyPermissions("a.x.y"), No},
		{swapping, "read a.x.y", patterns("$JS.API.DIRECT.GET.A.b.y.x", "_INBOX.ann.>"), Yes},
		{swapping, "read a.x.y", patterns("$JS.API.DIRECT.GET.A.a.x.y", "_INBOX.ann.>"), No},
		{swapping, "read a.x", patterns("$JS.API.DIRECT.GET.A.> !$JS.API.DIRECT.GET.A.a.x", "_INBOX.ann.>"), Possibly},
		{swapping, "read a.x", subscribeOnlyPermissions("_INBOX.bob.>"), Possibly},
		{partitioned, "read a.x", subscribeOnlyPermissions("p.1"), Possibly},
		{sealed, "write stream A", full, No},
		{sealed, "delete a", patterns("!$JS.API.STREAM.DELETE.* !$JS.API.STREAM.PEER.>", ""), No},
		{cycle, "read a", patterns("$JS.API.STREAM.MSG.GET.B", "_INBOX.ann.>"), Yes},
	} {
		if got := ask(t, c.settings, c.question).Answer("ann", Grants{"shop": c.rights}); got.Verdict != c.want {
			t.Errorf("%s with %s in %s: got %v, want %s", c.question, c.rights, c.settings, got, c.want)
		}
	}
}

func TestMessagesFromEarlierSettingsAreFollowedIntoCopies(t *testing.T) {
	renaming := jsapi.Selection{Name: "A", Transforms: []jsapi.Transform{{From: "old.>", To: "copy.>"}}}
	in, err := NewInquiry(withStreams(Streams{isComplete: true, list: []stream{
		{Name: "A", isKnown: true, Subjects: []string{"new.>"}, storedSubjects: []string{"old.x"}},
		{Name: "B", isKnown: true, Sources: []jsapi.Origin{{Selection: renaming}}},
	}}), "shop", Question{Verb: Read, Subject: "old.x"})
	if err != nil {
		t.Fatal(err)
	}
	if got := in.Answer("ann", Grants{"shop": patterns("$JS.API.STREAM.MSG.GET.B", "_INBOX.ann.>")}); got.Verdict != Yes {
		t.Errorf("a reader of the copy: %v", got)
	}
}

func TestUnlistedStreamsDontProveNo(t *testing.T) {
	for _, verb := range []Verb{Read, Delete} {
		in, err := NewInquiry(withStreams(Streams{}), "shop", Question{Verb: verb, Subject: "pay.salary"})
		if err != nil {
			t.Fatal(err)
		}
		if got := in.Answer("ann", Grants{"shop": preset("consume:PAY/export")}); got.Verdict != Possibly {
			t.Errorf("%s: %v", verb, got)
		}
	}
}

func TestReviewCoversSharesGroupsAndInvites(t *testing.T) {
	now := time.Now()
	everything := []bus.AccountAccess{{Account: "shop", AccountRights: full}}
	records := Records{
		Now:    now,
		Grants: []bus.GrantInfo{{AccountAccess: everything[0], NKey: "U1", Handle: "expired", Status: bus.Active, UserExpired: true}},
		Groups: []bus.SSOGroup{{Group: "dev", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: preset("read-bucket:home-{handle}")}}}},
		Invites: []bus.InviteInfo{
			{ID: "expired", Status: bus.InviteOpen, ExpiresAt: now, Accounts: everything},
			{ID: "withdrawn", Status: bus.InviteWithdrawn, ExpiresAt: now.Add(time.Hour), Accounts: everything},
		},
	}
	shares := []string{"from=hq to=shop service=prices.* as=hq.prices.*", "from=hq to=stats subjects=prices.get", "from=bank to=shop consumer=PAY/shop"}
	const settings = `{"name":"KV_home-ann","subjects":["$KV.home-ann.>"]},{"name":"M","mirror":{"name":"PAY","filter_subject":"pay.>","external":{"api":"$JS.bank.API"}}}`
	cluster := testCluster{streams: map[bus.AppAccount]string{"shop": settings}, shares: shares}
	for question, want := range map[string]string{
		"read hq.prices.get":      "[hq yes stats yes]",
		"read hq.prices.set":      "[hq yes]",
		"read stream KV_home-ann": "[dev possibly]",
		"write stream M":          "[bank yes]",
		"delete stream M":         "[]",
	} {
		var got []any
		for _, h := range cluster.ask(t, question).Review(records).Holders {
			got = append(got, h.Name, h.Verdict)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: got %v, want %s", question, got, want)
		}
	}
}
