package connevents

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/accounts/violations"
)

var shopViewer = Scope{Accounts: []bus.AppAccount{"shop"}}

// addService adds a machine user with full access to the accounts.
func (f fixture) addService(handle bus.Handle, accounts ...bus.AppAccount) (nkey string) {
	f.t.Helper()
	u := accesstest.User(accesstest.Key(f.t), handle)
	u.Machine = true
	var grants []record.AccountGrant
	for _, account := range accounts {
		grants = append(grants, record.AccountGrant{Account: account, Mode: bus.AccountFull, GrantedBy: "direct", GrantedAt: f.records.T})
	}

	f.records.Level = stream.NewestLevel
	f.records.Put(1, u.Key.Hex(), accesstest.Encode(f.t, u.WithAccountGrants(grants)))
	if err := f.state().Unreadable(u.Key.Hex()); err != nil {
		f.t.Fatal(err, f.state().UnreadableRecords())
	}
	return u.Key.NKey()
}

func (f fixture) deny(nkey string, account bus.AppAccount, subject string) {
	v := violations.Violation{Kind: logline.Publish, User: nkey, Account: account, Subject: subject, Count: 1}
	report := violations.Report{Node: "n1", Since: f.records.T, Violations: []violations.Violation{v}}
	f.handleViolations(&nats.Msg{Data: accesstest.Encode(f.t, report)})
}

func (f fixture) wantVisible(scope Scope, want ...string) {
	f.t.Helper()
	list := f.Find(f.state(), scope, Query{}, 100)
	var got []string
	for _, e := range list.Events {
		got = append(got, fmt.Sprintf("%s %s %s [%s%s] %d", e.Handle, e.Account, e.Reason, e.Token, e.Subject, e.Count))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) || list.Total != len(want) {
		f.t.Errorf("%+v sees %q of %d, want %q", scope, got, list.Total, want)
	}
}

func TestViewerSeesOnlyTheirAccount(t *testing.T) {
	f := newFixture(t)
	shared, stranger, impersonated := f.addService("shared", "billing", "shop"), f.addService("stranger", "billing"), f.addService("victim")
	for _, login := range []connreport.Login{
		{User: shared, Account: "shop", Reason: "grant_full"},
		{User: shared, Account: "shop", Reason: "ambiguous", Token: "of-billing"},
		{User: shared, Account: "billing", Reason: "grant_full"},
		{User: shared, Reason: "signature", Unverified: true},
		{User: stranger, Account: "shop", Reason: "expired"},
		{User: stranger, Account: "shop", Reason: "no_grant"},
		{User: impersonated, Account: "shop", Reason: "workload_claim", Unverified: true},
		{Reason: "token"},
	} {
		f.refuse(login)
	}

	f.wantVisible(shopViewer, "shared shop ambiguous [] 1", "shared shop grant_full [] 1", "stranger shop no_grant [] 2")
	f.wantVisible(Scope{OwnKeys: []string{stranger}}, "stranger shop expired [] 1", "stranger shop no_grant [] 1")
	f.wantVisible(Scope{})
	for _, trouble := range f.Troubles(f.state(), shopViewer) {
		if trouble.Handle != "shared" || trouble.Account != "shop" {
			t.Errorf("a viewer of shop is warned of %+v", trouble)
		}
	}
}

func TestOnlyViewersSeeDeniedSubjects(t *testing.T) {
	f := newFixture(t)
	worker := f.addService("worker", "shop")
	f.deny(worker, "shop", "$KV.carts.ann")
	f.deny(worker, "shop", "$KV.carts.bob")

	f.wantVisible(shopViewer, "worker shop publish_violation [$KV.carts.ann] 1", "worker shop publish_violation [$KV.carts.bob] 1")
	f.wantVisible(Scope{IsAll: true}, "worker shop publish_violation [] 2")
	f.wantVisible(Scope{Accounts: []bus.AppAccount{"billing"}})
	f.wantTroubles("a violation", "")
}

func TestOneAccountCannotPushOutAnothersEvents(t *testing.T) {
	f := newFixture(t)
	shared := f.addService("shared", "billing", "shop")
	f.deny(shared, "shop", "once")
	for i := range 100 {
		f.pass(time.Second)
		f.deny(shared, "billing", fmt.Sprint("flood.", i))
	}
	f.wantVisible(shopViewer, "shared shop publish_violation [once] 1")
}

func TestSilentNodesAreMissingFromTheCoverage(t *testing.T) {
	f := newFixture(t)
	cluster := bus.Cluster{Size: 2, Nodes: []bus.ClusterNode{{Node: "n1"}, {Node: "n2"}}}
	f.deny(f.addService("worker", "shop"), "shop", "a")
	if got := f.ViolationCoverage(cluster); !slices.Equal(got.Missing, []string{"n2"}) || got.Since.IsZero() {
		t.Errorf("with a report from n1: %+v", got)
	}

	f.pass(reportTimeout + time.Second)
	if got := f.ViolationCoverage(cluster); !slices.Equal(got.Missing, []string{"n1", "n2"}) {
		t.Errorf("later: %+v", got)
	}
}
