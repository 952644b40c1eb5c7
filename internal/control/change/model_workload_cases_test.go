package change_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// workloadSite is a cluster with the issuer prod, and the machine billing, which has shop and the workload login k8s.
type workloadSite struct {
	*testing.T
	cluster *change.Memory
	machine bus.UserKey
	rule    bus.WorkloadRule
}

const prodURL = "https://kubernetes.example"

func newWorkloadSite(t *testing.T) *workloadSite {
	s := &workloadSite{T: t, cluster: change.NewMemory(startTime), machine: record.RandomPublicKey()}
	s.rule = bus.WorkloadRule{Issuer: "prod", Account: shop, Claims: []bus.Claim{{Name: "sub", Value: "billing"}}}
	s.must(s.cluster.Store.AddUser(t.Context(), record.RandomPublicKey(), "root", bus.Admin))
	s.must(s.cluster.Store.AddUser(t.Context(), s.machine, "billing", bus.Member))
	s.must(s.cluster.Store.PatchUser(t.Context(), s.machine, bus.UserPatch{Machine: new(true)}))
	s.must(s.cluster.Store.GrantAccount(t.Context(), shop, s.machine, bus.GrantChange{}))
	s.must(s.cluster.Store.SetIssuer(t.Context(), "prod", bus.IssuerSettings{URL: prodURL}, false))
	s.must(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "k8s", s.rule, false))
	return s
}

func (s *workloadSite) must(_ change.Result, err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *workloadSite) wantError(words string) func(change.Result, error) {
	return func(_ change.Result, err error) {
		s.Helper()
		if err == nil || !strings.Contains(err.Error(), words) {
			s.Errorf("got %v, want %q", err, words)
		}
	}
}

// admits reports whether a verified token for k8s works, which was issued that long after startTime.
func (s *workloadSite) admits(issuedAfter time.Duration) bool {
	state := s.cluster.State()
	issuer, _ := state.Issuer("prod")
	machine, login, _ := state.WorkloadByAudience(issuer.Audience("billing", "k8s"))
	a, _ := state.Access(machine.Key)
	if a == nil {
		return false
	}
	session := access.WorkloadSession{ID: login.ID, IssuedAt: startTime.Add(issuedAfter).Unix()}
	part, _ := a.ForLogin(access.Login{Account: shop, Workload: session}, state.Now)
	return part != nil
}

// A token from before a revoke or a suspension stays refused, even if both are undone at once and its issuer's clock is ahead.
func TestTokenFromBeforeStaysRefused(t *testing.T) {
	for name, interrupt := range map[string]func(*workloadSite){
		"revoke": func(s *workloadSite) {
			s.must(s.cluster.Store.RevokeWorkloadLogin(t.Context(), s.machine, "k8s"))
			s.must(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "k8s", s.rule, false))
		},
		"suspension": func(s *workloadSite) {
			s.must(s.cluster.Store.SuspendUser(t.Context(), s.machine))
			s.must(s.cluster.Store.ResumeUser(t.Context(), s.machine))
		},
		"revoke after a rename": func(s *workloadSite) {
			s.must(s.cluster.Store.PatchUser(t.Context(), s.machine, bus.UserPatch{Handle: new(bus.Handle("invoices"))}))
			s.must(s.cluster.Store.RevokeWorkloadLogin(t.Context(), s.machine, "k8s"))
			s.must(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "k8s", s.rule, false))
		},
	} {
		s := newWorkloadSite(t)
		s.cluster.SetTime(startTime.Add(time.Minute))
		if !s.admits(0) || s.admits(-time.Minute) {
			t.Errorf("%s: at first a token works if and only if it is as new as the login", name)
		}
		interrupt(s)
		if s.admits(0) || s.admits(time.Minute+4*time.Second) {
			t.Errorf("%s: a token from before works again", name)
		}
		if !s.admits(time.Minute + 5*time.Second) {
			t.Errorf("%s: a new token does not work", name)
		}
	}
}

// An ended login is dropped to make room for a new login only once the new login's NotBefore keeps the old tokens out.
func TestEndedWorkloadLoginMakesRoom(t *testing.T) {
	s := newWorkloadSite(t)
	for n := 1; n < record.MaxWorkloadLogins; n++ {
		s.must(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, fmt.Sprint("n", n), s.rule, false))
	}
	s.must(s.cluster.Store.RevokeWorkloadLogin(t.Context(), s.machine, "k8s"))
	s.wantError("the most a user may have")(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "more", s.rule, false))
	s.cluster.SetTime(startTime.Add(time.Minute))
	s.must(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "more", s.rule, false))
}

// A new issuer of the same name inherits no workload login, and no login moves to another platform with its issuer's URL.
func TestIssuerKeepsItsLogins(t *testing.T) {
	s := newWorkloadSite(t)
	other := bus.IssuerSettings{URL: "https://token.actions.example"}
	first, _ := s.cluster.State().Issuer("prod")
	s.wantError("exists already")(s.cluster.Store.SetIssuer(t.Context(), "prod", other, false))
	s.wantError("cannot get another URL while it has workload logins: k8s of billing")(s.cluster.Store.SetIssuer(t.Context(), "prod", other, true))
	s.wantError("cannot be removed")(s.cluster.Store.RemoveIssuer(t.Context(), "prod"))
	s.must(s.cluster.Store.RevokeWorkloadLogin(t.Context(), s.machine, "k8s"))
	s.must(s.cluster.Store.RemoveIssuer(t.Context(), "prod"))
	s.wantError("no issuer prod")(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "k8s", s.rule, false))
	late := change.FetchedKeys{Issuer: first, Revision: s.cluster.State().IssuerRevision("prod"), Keys: []bus.IssuerKey{{ID: "late"}}}
	s.wantError("modified while its keys were being fetched")(s.cluster.Store.StoreFetchedKeys(t.Context(), late))
	s.must(s.cluster.Store.SetIssuer(t.Context(), "github", other, false))
	s.rule.Issuer = "github"
	s.wantError("a stranger could get a matching token")(s.cluster.Store.SetWorkloadLogin(t.Context(), s.machine, "k8s", s.rule, false))
	second, _ := s.cluster.State().Issuer("github")
	elsewhere, _ := newWorkloadSite(t).cluster.State().Issuer("prod")
	if second.Cluster != first.Cluster || elsewhere.Cluster == first.Cluster {
		t.Errorf("the cluster is called %s, then %s, and another one %s", first.Cluster, second.Cluster, elsewhere.Cluster)
	}
}

// Whoever sets an issuer's keys could log in for ever, so an admin with an expiry may not.
func TestTemporaryAdminSetsNoIssuer(t *testing.T) {
	s := newWorkloadSite(t)
	k := record.RandomPublicKey()
	s.must(s.cluster.Store.AddUser(t.Context(), k, "temp", bus.Admin))
	s.must(s.cluster.Store.PatchUser(t.Context(), k, bus.UserPatch{Expires: true, ExpiresAt: new(startTime.Add(time.Hour))}))
	store := s.cluster.Store.As(change.Caller{Name: k.NKey(), Key: k})
	s.wantError("your own access ends")(store.SetIssuer(t.Context(), "mine", bus.IssuerSettings{URL: prodURL}, false))
	s.wantError("your own access ends")(store.SetWorkloadLogin(t.Context(), s.machine, "mine", s.rule, false))
	s.must(store.RevokeWorkloadLogin(t.Context(), s.machine, "k8s"))
}

// The new key of an unfinished rotation has a copy of the login, which must not outlive the revoke of the original.
func TestUnfinishedRotationKeepsNoWorkloadLogin(t *testing.T) {
	s := newWorkloadSite(t)
	next := record.RandomPublicKey()
	s.cluster.FailIn = 2
	s.wantError("")(s.cluster.Store.RotateUser(t.Context(), s.machine, next))
	s.cluster.FailIn = 0
	if copied, _, _ := s.cluster.State().User(next); len(copied.WorkloadLogins()) != 1 || copied.Becomes == "" {
		t.Fatalf("the new key is %+v", copied)
	}
	s.must(s.cluster.Store.RevokeWorkloadLogin(t.Context(), s.machine, "k8s"))
	if s.admits(0) {
		t.Error("the copy admits a token")
	}
	s.must(s.cluster.Store.RotateUser(t.Context(), s.machine, next))
	if s.admits(0) {
		t.Error("the finished rotation has revived the login")
	}
}
